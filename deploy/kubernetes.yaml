# Three nodes as a StatefulSet. docs/deploy.md explains it.

# Gives each pod a name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: flotilla}
  ports:
    - {name: redis, port: 7000}
    - {name: cluster, port: 8000}
    - {name: sentinel, port: 9000}
    - {name: http, port: 27000}
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
spec:
  selector: {app: flotilla}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: flotilla}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
spec:
  serviceName: flotilla-nodes
  replicas: 3
  # The seeds found the cluster together, so no pod may wait for another to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: flotilla}
  template:
    metadata:
      labels: {app: flotilla}
    spec:
      enableServiceLinks: false
      # Longer than preStop, --stop-wait and the last answers together.
      terminationGracePeriodSeconds: 3630
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: flotilla}
      containers:
        - name: flotilla
          image: flotilla
          args:
            - serve
            - --seeds=flotilla-0.flotilla-nodes:7000,flotilla-1.flotilla-nodes:7000,flotilla-2.flotilla-nodes:7000
            - --advertise=$(POD).flotilla-nodes:7000
            - --data=/data/node
            - --secret-file=/secrets/secret
            - --password-file=/secrets/password
            - --stop-wait=3600
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - {name: redis, containerPort: 7000}
            - {name: cluster, containerPort: 8000}
            - {name: sentinel, containerPort: 9000}
            - {name: http, containerPort: 27000}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
          lifecycle:
            # The pod serves until the Service has stopped sending new clients to it.
            preStop:
              exec:
                command: [sleep, "5"]
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: flotilla}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}

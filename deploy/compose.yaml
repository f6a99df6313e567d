# Three nodes on one machine, at the ports 7001 to 7003. docs/deploy.md explains it.
name: flotilla

x-node: &node
  image: localhost/flotilla:0.6.0
  pull_policy: never
  command:
    - serve
    - --seeds=db1:7000,db2:7000,db3:7000
    - --data=/data/node
    - --secret-file=/run/secrets/secret
    - --password-file=/run/secrets/password
  secrets: [secret, password]
  # Healthy once a read succeeds at this node, for `depends_on` with `condition: service_healthy`.
  healthcheck:
    test: [CMD, flotilla, shell, --at=127.0.0.1:7000, --password-file=/run/secrets/password, DBSIZE]
    interval: 5s
    timeout: 10s
    start_period: 1m
  # A node derives its own limit from this one.
  mem_limit: ${NODE_MEMORY:-2g}
  restart: unless-stopped
  # Longer than --stop-wait (20 s) and the last answers (5 s).
  stop_grace_period: 40s

services:
  db1:
    <<: *node
    hostname: db1
    ports: ["127.0.0.1:7001:7000", "127.0.0.1:27001:27000"]
    volumes: ["db1:/data"]
  db2:
    <<: *node
    hostname: db2
    ports: ["127.0.0.1:7002:7000", "127.0.0.1:27002:27000"]
    volumes: ["db2:/data"]
  db3:
    <<: *node
    hostname: db3
    ports: ["127.0.0.1:7003:7000", "127.0.0.1:27003:27000"]
    volumes: ["db3:/data"]

volumes: {db1: {}, db2: {}, db3: {}}

secrets:
  secret: {environment: FLOTILLA_SECRET}
  password: {environment: FLOTILLA_PASSWORD}

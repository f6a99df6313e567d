"""One release of the chart, as an operator handles it with helm and kubectl."""

import base64
import json
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from writers import Login

CHART = "deploy/chart"
PATIENCE_S = 240
# The cluster has one machine.
ONE_MACHINE = ("--set", "requireMachineSpread=false")


def attempt(*words: str, text: str | None = None) -> subprocess.CompletedProcess[str]:
    """Run a program with this input. Its error output is part of `stdout`."""
    return subprocess.run(
        words, input=text, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
    )


def run(*words: str, text: str | None = None) -> str:
    """Run a program that must succeed, and return its output."""
    done = attempt(*words, text=text)
    assert done.returncode == 0, f"{' '.join(words)}:\n{done.stdout}"
    return done.stdout


def wait_until(holds: Callable[[], object], what: str) -> None:
    """Poll until the condition holds."""
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.5)


@contextmanager
def step(title: str, within_s: float = float("inf")) -> Iterator[None]:
    """Print a step with its duration, and fail if it takes longer than promised."""
    print(title, flush=True)
    began = time.monotonic()
    yield
    took = time.monotonic() - began
    print(f"    {took:.0f} s", flush=True)
    assert took <= within_s, f"{title}: took {took:.0f} s"


class Release:
    """A release with the name `db`, in a namespace of its own with the `restricted` profile."""

    def __init__(self, namespace: str) -> None:
        """Create the namespace."""
        self.namespace = namespace
        self.host = f"db.{namespace}.svc.cluster.local"
        self.domain = f"db-nodes.{namespace}.svc.cluster.local"
        run("kubectl", "create", "namespace", namespace)
        profile = "pod-security.kubernetes.io/enforce=restricted"
        run("kubectl", "label", "namespace", namespace, profile)

    def kubectl(self, *words: str, text: str | None = None) -> str:
        """Run kubectl in the release's namespace."""
        return run("kubectl", "--namespace", self.namespace, *words, text=text)

    def get(self, *words: str) -> dict[str, Any]:
        """Return an object or a list of Kubernetes."""
        found: dict[str, Any] = json.loads(self.kubectl("get", *words, "--output", "json"))
        return found

    def helm(self, verb: str, *words: str) -> str:
        """Run a verb of helm on the release."""
        return run("helm", verb, "db", "--namespace", self.namespace, *words)

    def install(self, values: str = "", chart: str = CHART) -> str:
        """Install the chart, and wait for the nodes."""
        said = self.helm("install", chart, *ONE_MACHINE, "--set", values)
        self.wait_for_nodes()
        return said

    def upgrade(self, values: str = "") -> str:
        """Change some values with one command, and wait until the pods are replaced or gone."""
        said = self.helm("upgrade", CHART, "--reuse-values", "--wait", "--set", values)
        self.wait_for_nodes()
        return said

    def expect_refusal(self, values: str, advice: str) -> None:
        """Check that an upgrade fails with this advice, and changes no pod and no template."""
        before = (self.node_ids(), self.get("statefulset", "db")["spec"])
        flags = ("--namespace", self.namespace, "--reuse-values", "--set", values)
        done = attempt("helm", "upgrade", "db", CHART, *flags)
        assert done.returncode != 0, f"{values} was accepted"
        assert advice in done.stdout, done.stdout
        assert (self.node_ids(), self.get("statefulset", "db")["spec"]) == before

    def uninstall(self) -> None:
        """Remove the release, and wait until its nodes are gone."""
        self.helm("uninstall")
        wait_until(lambda: not self.pods(), "the pods are gone")

    def pods(self, app: str = "db") -> list[dict[str, Any]]:
        """Return the pods of the nodes, or those of another component."""
        pods: list[dict[str, Any]] = self.get("pods", "--selector", f"app={app}")["items"]
        return pods

    def node_ids(self) -> dict[str, str]:
        """Return the id of each node's pod, which changes when the pod is replaced."""
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self.pods()}

    def restarts(self, app: str = "db") -> int:
        """Return how often the containers of the present pods have been restarted."""
        states = (pod["status"].get("containerStatuses", []) for pod in self.pods(app))
        return sum(container["restartCount"] for state in states for container in state)

    def wait_for_nodes(self) -> None:
        """Wait until exactly the wanted pods exist, each of the newest template and ready."""
        self.kubectl("rollout", "status", "statefulset/db", f"--timeout={PATIENCE_S}s")
        wanted = self.get("statefulset", "db")["spec"]["replicas"]
        wait_until(lambda: len(self.pods()) == wanted, "the surplus pods are gone")

    def flotilla(self, *words: str) -> str:
        """Run a tool in the first pod, without an address or a password."""
        return self.kubectl("exec", "db-0", "--", "flotilla", *words)

    def status(self) -> dict[str, Any]:
        """Wait until the cluster is healthy, and return its status."""
        status: dict[str, Any] = json.loads(self.flotilla("status", "--wait", "120", "--json"))
        return status

    def login(self, key: str = "password") -> Login:
        """Return the login with the password under this key of the Secret."""
        return Login(self.host, self.secret("db")[key])

    def secret(self, name: str) -> dict[str, str]:
        """Return the keys of a Secret."""
        data = self.get("secret", name)["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def put_secret(self, name: str, **values: str) -> None:
        """Create a Secret, or replace its keys."""
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}
        self.kubectl("apply", "--filename", "-", text=json.dumps(secret | {"stringData": values}))

    def put_certificate(self, name: str, hosts: str = "") -> str:
        """Make a new CA and a certificate, as the manual says. Returns the CA's file."""
        folder = Path.home() / self.namespace / name
        folder.mkdir(parents=True)
        files = {file: str(folder / file) for file in ("ca.crt", "ca.key", "tls.crt", "tls.key")}
        request = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec"]
        request += ["-pkeyopt", "ec_paramgen_curve:P-256"]
        run(*request, "-subj", "/CN=ca", "-keyout", files["ca.key"], "-out", files["ca.crt"])
        request += ["-CA", files["ca.crt"], "-CAkey", files["ca.key"], "-subj", "/CN=db"]
        for extension in (
            "subjectAltName=" + (hosts or f"DNS:*.{self.domain},DNS:{self.host}"),
            "basicConstraints=CA:FALSE",
            "extendedKeyUsage=serverAuth,clientAuth",
        ):
            request += ["-addext", extension]
        run(*request, "-keyout", files["tls.key"], "-out", files["tls.crt"])
        keys = ("ca.crt", "tls.crt", "tls.key")
        self.put_secret(name, **{key: Path(files[key]).read_text() for key in keys})
        return files["ca.crt"]

    def put_claim(self, name: str) -> None:
        """Create a volume claim."""
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}}
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.kubectl("create", "--filename", "-", text=json.dumps(claim | {"spec": spec}))

    def describe(self) -> str:
        """Return what an operator would look at after a failure."""
        kubectl = ("kubectl", "--namespace", self.namespace)
        logs = ("logs", "--selector", "app", "--prefix", "--tail", "30", "--ignore-errors")
        looks = (("get", "pods"), ("events", "--types", "Warning"), logs)
        return "\n".join(attempt(*kubectl, *look).stdout for look in looks)

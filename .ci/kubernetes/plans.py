"""The plans that ./run carries out inside the cluster: routine changes, refusals and faults."""

import argparse
import os
import signal
import traceback
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from release import CHART, ONE_MACHINE, Release, attempt, run, step, wait_until
from writers import Connection, ErrorReply, Login, count_missing, writing

MINUTE_S = 60
# Six nodes and the cluster itself must fit on two cores.
SMALL = "resources.requests.cpu=200m"
ARCHIVE = "archive.enabled=true,archive.url=/tmp/archive,archive.spoolClaim=archive"


def is_rejected(login: Login, reason: str) -> bool:
    """Return whether ten connections in a row, and so most likely all nodes, give this error."""
    for _ in range(10):
        try:
            Connection(login).close()
        except ErrorReply as error:
            assert reason in str(error), error
        else:
            return False
    return True


def expect_members(release: Release, count: int) -> None:
    """Wait until the healthy cluster has this many nodes, and three voters in each shard."""

    def has_them() -> bool:
        status = release.status()
        # The first shard is the meta shard, which every node replicates.
        replicas = (shard["replicas"] for shard in status["shards"][1:])
        voters = {sum(replica["voter"] for replica in shard) for shard in replicas}
        return len(status["nodes"]) == count and voters == {3}

    wait_until(has_them, f"the cluster has {count} nodes")


def wait_for_phases(release: Release, phases: list[str]) -> None:
    """Wait until the pods have these phases, which are sorted."""

    def has_them() -> bool:
        return sorted(pod["status"]["phase"] for pod in release.pods()) == phases

    wait_until(has_them, f"the pods are {phases}")


def resize(release: Release, count: int) -> None:
    """Change the number of nodes, which restarts no pod that stays."""
    before = release.node_ids()
    with step(f"from {len(before)} to {count} nodes"), writing(release.login()):
        release.upgrade(f"nodes={count}")
        expect_members(release, count)
    assert all(before.get(pod, uid) == uid for pod, uid in release.node_ids().items())


def replace_password(release: Release) -> Login:
    """Add a generated password and drop the old one. Returns the new login."""
    old = release.login()
    with step("add a password"), writing(old):
        release.upgrade("passwordKeys={second,password}")
    new = release.login("second")
    with step("drop the old password"), writing(new):
        release.upgrade("passwordKeys={second}")
    assert is_rejected(old, "WRONGPASS")
    return new


def turn_on_tls(release: Release, plain: Login) -> Login:
    """Turn TLS on beside plain clients. Returns the login with TLS."""
    encrypted = replace(plain, ca_file=release.put_certificate("tls"))
    with step("turn on TLS"), writing(plain):
        release.upgrade("tlsSecretName=tls")
    Connection(encrypted).close()

    def has_no_plain_links() -> bool:
        logs = (release.kubectl("logs", pod) for pod in release.node_ids())
        return all("links without TLS are refused" in log for log in logs)

    wait_until(has_no_plain_links, "the nodes refuse plain links")
    return encrypted


def hang_a_node(release: Release, login: Login) -> None:
    """Stop a node's process, as a hung disk or a deadlock would."""
    process = int(run("pgrep", "--full", f"advertise=db-1.{release.domain}"))
    before = release.restarts()
    with writing(login, may_fail=True), step("restart a hung node", within_s=MINUTE_S):
        os.kill(process, signal.SIGSTOP)
        wait_until(lambda: release.restarts() > before, "the node is restarted")
        release.kubectl("wait", "--for=condition=Ready", "pod/db-1")


def routine(release: Release) -> None:
    """Take one release from a single pod through the routine changes."""
    with step("install one pod"):
        release.install(f"nodes=1,{SMALL}")
    resize(release, 3)
    resize(release, 6)
    # By itself the cluster would split after ten minutes.
    release.flotilla("set", "shards", "2")
    resize(release, 3)
    login = turn_on_tls(release, replace_password(release))
    with step("refuse a larger volume"):
        release.expect_refusal("storage.size=20Gi", "--cascade=orphan")
    hang_a_node(release, login)
    with step("helm test"):
        release.helm("test")


def defaults(release: Release) -> None:
    """Install with the defaults, and restart or lose pods."""
    with step("keep the pods apart by default"):
        release.helm("install", CHART)
        wait_for_phases(release, ["Pending", "Pending", "Running"])
    with step("let the pods share the machine"):
        said = release.upgrade("requireMachineSpread=false")
        assert release.host in said
        assert "may share a machine" in said
        release.expect_refusal("requireMachineSpread=true", "several nodes run on one machine")
    release.helm("test")
    assert release.kubectl("exec", "db-0", "--", "redis-cli", "DBSIZE") == "0\n"
    login = release.login()
    with step("restart all pods in turn"), writing(login) as keys:
        release.kubectl("rollout", "restart", "statefulset/db")
        release.wait_for_nodes()
    with step("replace a pod and its volume"), writing(login):
        release.kubectl("delete", "pvc/data-db-1", "pod/db-1")
        wait_until(lambda: len(release.pods()) == len(release.status()["nodes"]), "a pod is back")
        release.wait_for_nodes()
        expect_members(release, 3)
    with step("install again over the kept volumes, at new addresses"):
        release.uninstall()
        release.install()
    assert release.login() == login
    assert count_missing(login, keys) == 0
    with step("follow the steps for larger volumes"), writing(login):
        release.kubectl("delete", "statefulset", "db", "--cascade=orphan")
        release.upgrade("storage.size=15Gi")
    with step("shrink to one node"), writing(login):
        release.expect_refusal("nodes=1", "flotilla set replicas")
        release.flotilla("set", "replicas", "1", "--yes")
        release.upgrade("nodes=1")


def secrets(release: Release) -> None:
    """Edit an operator's own Secret in safe and unsafe ways."""
    with step("refuse an install without the Secret"):
        flags = ("--namespace", release.namespace, *ONE_MACHINE, "--set", "secretName=db")
        assert "Secret db is missing" in attempt("helm", "install", "db", CHART, *flags).stdout
    first, second = "open-sesame-open-sesame", "another-secret-of-the-nodes"
    release.put_secret("db", secret=first, password="old\n")
    release.upgrade()
    old = Login(release.host, "old")
    with step("restart a pod after an edit of the password"), writing(old):
        release.put_secret("db", secret=first, password="new")
        release.kubectl("delete", "pod", "db-1")
        release.wait_for_nodes()
        release.expect_refusal("", "Replace a password in three steps")
    with step("refuse a new secret of the nodes"):
        release.put_secret("db", secret=second, password="old")
        release.expect_refusal("", "Add the new secret as a second line")
    with step("rotate the secret of the nodes"), writing(old):
        for number, lines in enumerate([f"{first}\n{second}", f"{second}\n{first}", second]):
            release.put_secret("db", secret=lines, password="old")
            release.upgrade(f"podAnnotations.restart={number}")
    with step("refuse a step of that rotation that comes too soon"):
        release.put_secret("db", secret=f"{second}\n{first}", password="old")
        release.upgrade()
        release.put_secret("db", secret=second, password="old")
        release.expect_refusal("", "may not have read")
    with step("add a password of the operator"), writing(old):
        release.put_secret("db", secret=f"{second}\n{first}", password="old", next="a 'b' \"c\"")
        release.upgrade("passwordKeys={password,next}")
    Connection(release.login("next")).close()
    with step("refuse an install whose volumes store other passwords"):
        release.uninstall()
        assert "store other passwords" in attempt("helm", "install", "db", CHART, *flags).stdout


def tls(release: Release) -> None:
    """Turn TLS on, require it, and turn it off again, with an archiver."""
    release.put_claim("archive")
    release.install(ARCHIVE)
    plain = release.login()
    release.put_certificate("misnamed", f"DNS:{release.host}")
    release.put_certificate("other")
    with step("refuse unsafe ways to TLS"):
        release.expect_refusal("tlsSecretName=absent", "Secret absent is missing")
        release.expect_refusal("tlsSecretName=misnamed", f"name *.{release.domain}")
        release.expect_refusal("tlsSecretName=other,tlsOnly=true", "Turn TLS on in two steps")
    release.flotilla("status", "--check", "archive", "--wait", "120")
    encrypted = turn_on_tls(release, plain)
    assert release.restarts("db-archiver") == 0
    with step("require TLS"), writing(encrypted):
        release.upgrade("tlsOnly=true")
    assert is_rejected(plain, "TLS connections only")
    release.flotilla("status", "--check", "archive", "--wait", "120")
    release.helm("test")
    assert release.kubectl("exec", "db-0", "--", "redis-cli", "PING") == "PONG\n"
    with step("refuse unsafe ways back"):
        release.expect_refusal("tlsSecretName=other", "Change the CA in three steps")
        release.expect_refusal("tlsSecretName=,tlsOnly=false", "Turn TLS off in two steps")
    with step("move to another Secret with the same CA"), writing(encrypted):
        release.put_secret("copy", **release.secret("tls"))
        release.upgrade("tlsSecretName=copy")
    with step("allow plain links"), writing(encrypted):
        release.upgrade("tlsOnly=false,keepPlainLinks=true")
    with step("turn off TLS"), writing(plain):
        release.upgrade("tlsSecretName=,keepPlainLinks=false")


def failed_install(release: Release) -> None:
    """Install with requests that only some of the pods get, so that no cluster is founded."""
    cores = int(release.get("node", "machine")["status"]["allocatable"]["cpu"])

    def install_too_large() -> None:
        requests = f"resources.requests.cpu={cores * 400}m"
        release.helm("install", CHART, *ONE_MACHINE, "--set", requests)
        wait_for_phases(release, ["Pending", "Running", "Running"])

    install_too_large()
    with step("remove a failed install", within_s=MINUTE_S):
        release.uninstall()
    install_too_large()
    with step("mend a failed install", within_s=MINUTE_S):
        release.upgrade(SMALL)
    release.helm("test")


def restore(release: Release) -> None:
    """Lose a release with its volumes and its Secret, and start a new one from its archive."""
    release.put_claim("archive")
    release.install(f"{ARCHIVE},archive.drillSchedule=@yearly")
    # The archive then has the user `default`, with other passwords than the new release.
    old = replace_password(release)
    with step("write into the archive"), writing(old) as keys:
        release.flotilla("status", "--check", "archive", "--wait", "120")
    with step("run the drill"):
        release.kubectl("create", "job", "drill", "--from=cronjob/db-drill")
        release.kubectl("wait", "--for=condition=Complete", "job/drill", "--timeout=120s")
    release.expect_refusal("restore.from=/tmp/archive", "fills only a new release")
    release.uninstall()
    release.kubectl("delete", "pvc,secret", "--selector", "app=db")
    with step("install from the archive"):
        release.install("restore.from=/tmp/archive,restore.claim=archive")
    new = release.login()
    assert new.password != old.password
    assert count_missing(new, keys) == 0
    with step("upgrade without a second restore"):
        Connection(new).call("FLUSHALL")
        release.upgrade()
        assert Connection(new).call("DBSIZE") == "0"


def images(release: Release, app: str) -> set[str]:
    """Return the tags of a component's pods."""
    return {pod["spec"]["containers"][0]["image"].split(":")[-1] for pod in release.pods(app)}


def upgrade(release: Release, released_chart: str) -> None:
    """Upgrade a release of the last released chart and image, roll back, and finish."""
    tag = Path(CHART, "Chart.yaml").read_text().split("appVersion: ")[1].split()[0]
    release.put_secret("db", secret="open-sesame-open-sesame", password="hush")
    release.put_claim("archive")
    with step("install the last release"):
        release.install(f"image.tag=released,{SMALL},{ARCHIVE}", released_chart)
    login = release.login()
    release.expect_refusal(f"image.tag={tag},finishUpgrade={tag}", "without finishUpgrade")
    with step("upgrade the chart and the image"), writing(login):
        release.upgrade(f"image.tag={tag}")
    assert (images(release, "db"), images(release, "db-archiver")) == ({tag}, {"released"})
    with step("roll back"), writing(login):
        release.helm("rollback", "1")
        release.wait_for_nodes()
    assert images(release, "db") == {"released"}
    with step("upgrade only the chart"), writing(login):
        release.upgrade()
    with step("upgrade the image"), writing(login):
        release.upgrade(f"image.tag={tag}")
    assert "rollback is possible" in release.flotilla("upgrade")
    with step("finish the upgrade"), writing(login):
        release.upgrade(f"finishUpgrade={tag}")
    assert "the highest" in release.flotilla("upgrade")
    assert images(release, "db-archiver") == {tag}
    release.flotilla("status", "--check", "archive", "--wait", "120")
    with step("refuse the former image"):
        release.expect_refusal("image.tag=released", "its upgrade is finished")


def main() -> None:
    """Run the named plans, one after the other, each in its own namespace."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--released-chart", required=True)
    parser.add_argument("plans", nargs="+", help="names of plans, or `all`")
    arguments = parser.parse_args()
    plans: dict[str, Callable[[Release], None]] = {
        "routine": routine,
        "defaults": defaults,
        "secrets": secrets,
        "tls": tls,
        "failed-install": failed_install,
        "restore": restore,
        "upgrade": lambda release: upgrade(release, arguments.released_chart),
    }
    failed = []
    for name in plans if arguments.plans == ["all"] else arguments.plans:
        print(f"== {name}", flush=True)
        release = Release(f"{name}-{os.getpid()}")
        try:
            plans[name](release)
        except Exception:  # noqa: BLE001 - a failed plan must not hide the others
            print(release.describe(), traceback.format_exc(), flush=True)
            failed.append(name)
        finally:
            # The next plan needs the machine's CPU.
            attempt("helm", "uninstall", "db", "--namespace", release.namespace, "--wait")
    assert not failed, f"these plans have failed: {failed}"


if __name__ == "__main__":
    main()

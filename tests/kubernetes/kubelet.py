"""Stands in for the kubelets of scripts/test-kubernetes: runs each scheduled pod as a container of podman.

Arguments, variables, volumes, user, memory limit, probes and grace period come from the pod as the API server has it.
Its status goes back there, so the real controllers drive each rollout. Unlike a kubelet it restarts nothing: a
container that ends by itself, or with another code than 0, is written to $SANDBOX/faults.
"""

import base64
import http.client
import itertools
import json
import os
import re
import ssl
import subprocess
import threading
import time
import traceback
from pathlib import Path
from typing import Any

SANDBOX = Path(os.environ["SANDBOX"])
TRUST = ssl.create_default_context(cafile=SANDBOX / "api.crt")
# No address is used twice, as is likely in a real cluster.
ADDRESSES = (f"10.1.0.{number}" for number in itertools.count(10))


def api(path: str, method: str = "GET", body: object = None) -> Any:
    connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=TRUST, timeout=60)
    kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {os.environ['TOKEN']}", "Content-Type": kind}
    connection.request(method, f"/api/v1/namespaces/test/{path}", json.dumps(body) if body else None, headers)
    answer = connection.getresponse()
    if answer.status >= 300:
        raise RuntimeError(f"{method} {path}: {answer.read()!r}")
    return json.load(answer)


def podman(*words: str) -> str:
    return subprocess.check_output(["podman", *words], text=True).strip()


def secret(name: str) -> dict[str, bytes]:
    return {key: base64.b64decode(value) for key, value in api(f"secrets/{name}")["data"].items()}


class Pod:
    def __init__(self, pod: Any) -> None:
        self.meta, self.spec = pod["metadata"], pod["spec"]
        (self.container,) = self.spec["containers"]
        self.name: str = self.meta["name"]
        self.address = next(ADDRESSES)
        self.deleted = threading.Event()

    def variable(self, entry: Any) -> str:
        source = entry.get("valueFrom", {})
        if ref := source.get("secretKeyRef"):
            return secret(ref["name"])[ref["key"]].decode()
        if ref := source.get("configMapKeyRef"):
            return str(api(f"configmaps/{ref['name']}")["data"][ref["key"]])
        if ref := source.get("fieldRef"):
            if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", ref["fieldPath"]):
                return str(self.meta["labels"].get(label[1], ""))
            return {"status.podIP": self.address, "metadata.name": self.name}[ref["fieldPath"]]
        return str(entry["value"])

    def folder(self, name: str) -> Path:
        """The volume of that name: root owns it, and the pod gets in by its `fsGroup`."""
        (volume,) = (volume for volume in self.spec["volumes"] if volume["name"] == name)
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        folder = SANDBOX / "volumes" / str(claim or f"{self.meta['uid']}-{name}")
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, self.spec["securityContext"].get("fsGroup", 0))
        folder.chmod(0o2775)
        if files := volume.get("projected") or volume.get("secret"):
            for source in [it["secret"]["name"] for it in files.get("sources", [])] or [files["secretName"]]:
                for key, content in secret(source).items():
                    (folder / key).write_bytes(content)
                    (folder / key).chmod(files["defaultMode"])
        return folder

    def start(self) -> None:
        user, variables = self.spec["securityContext"], {it["name"]: self.variable(it) for it in self.container["env"]}
        flags = [f"--name={self.name}", f"--hostname={self.name}", "--network=pods", f"--ip={self.address}"]
        flags += ["--read-only", "--read-only-tmpfs=false", "--cap-drop=all", "--security-opt=no-new-privileges"]
        flags += [f"--user={user['runAsUser']}:{user['runAsGroup']}", f"--group-add={user.get('fsGroup', 1)}"]
        flags += [f"--memory={self.container['resources']['limits']['memory'].removesuffix('i')}"]
        flags += [f"--env={name}={value}" for name, value in variables.items()]
        for mount in self.container["volumeMounts"]:
            access = "ro" if mount.get("readOnly") else "rw"
            flags.append(f"--volume={self.folder(mount['name'])}:{mount['mountPath']}:{access}")
        # Only such a Service names a pod that is not ready.
        for service in api("services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            is_selected = spec["selector"].items() <= self.meta["labels"].items()
            if is_selected and spec["clusterIP"] == "None" and spec.get("publishNotReadyAddresses"):
                flags += [f"--network-alias={name}", f"--network-alias={name}.test.svc.cluster.local"]
        words = [re.sub(r"\$\((\w+)\)", lambda it: variables[it[1]], word) for word in self.container.get("args", [])]
        flags += ["--detach", "--pull=never", f"--cgroup-parent={os.environ['CGROUP']}"]
        podman("run", *flags, self.container["image"], *words)

    def passes(self, probe: str) -> bool:
        asked = self.container[probe]["httpGet"]
        (port,) = (port["containerPort"] for port in self.container["ports"] if port["name"] == asked["port"])
        try:
            connection = http.client.HTTPConnection(self.address, port, timeout=10)
            connection.request("GET", asked["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False

    def report(self, is_ready: bool) -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": [ready]}
        api(f"pods/{self.name}/status", "PATCH", {"status": status})

    def live(self) -> None:
        self.start()
        process, reported = Path("/proc", podman("inspect", "--format={{.State.Pid}}", self.name)), None
        while not self.deleted.wait(0.5):
            assert process.exists(), "it has ended by itself"
            is_ready = self.passes("readinessProbe") and self.passes("livenessProbe")
            if is_ready != reported:
                self.report(reported := is_ready)
        self.report(False)
        grace = self.meta["deletionGracePeriodSeconds"]
        podman("stop", f"--time={grace}", self.name)
        code = podman("inspect", "--format={{.State.ExitCode}}", self.name)
        assert code == "0" or grace < self.spec["terminationGracePeriodSeconds"], f"it has stopped with code {code}"
        podman("rm", self.name)
        api(f"pods/{self.name}", "DELETE", {"gracePeriodSeconds": 0})


def note_fault(fault: threading.ExceptHookArgs) -> None:
    with (SANDBOX / "faults").open("a") as faults:
        print(fault.thread, *traceback.format_exception(fault.exc_value), file=faults)


def main() -> None:
    threading.excepthook = note_fault
    pods: dict[str, Pod] = {}
    while True:
        for found in api("pods?fieldSelector=spec.nodeName!=")["items"]:
            meta = found["metadata"]
            if not (pod := pods.get(meta["uid"])):
                pod = pods[meta["uid"]] = Pod(found)
                threading.Thread(target=pod.live, name=pod.name).start()
            if "deletionTimestamp" in meta:
                pod.meta = meta
                pod.deleted.set()
        time.sleep(0.5)


if __name__ == "__main__":
    main()

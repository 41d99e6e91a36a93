"""Releases of the Helm chart in a real cluster, and the brokers that they use."""

import json
import subprocess
from pathlib import Path

import yaml

from connectors.embedded.settings import new_cluster_id
from schemas.addresses import join_address
from tests.harness.chart import CHART, TOKENS
from tests.harness.containers.images import DOCKER, KAFKA_IMAGE, NODE_IMAGE
from tests.harness.kubernetes.cluster import KubernetesCluster
from tests.harness.polling import eventually

# All pods share the one machine's cores.
_SMALL_REQUESTS = "--set=resources.requests.cpu=50m"


def manifest(kind: str, name: str, namespace: str = "default", **fields) -> dict:
    """Return an object of Kubernetes' core API."""
    metadata = {"name": name, "namespace": namespace, "labels": {"app": name}}
    return {"apiVersion": "v1", "kind": kind, "metadata": metadata, **fields}


def start_kafkas(cluster: KubernetesCluster, *names: str) -> list[str]:
    """Start clusters of one broker each, as docker/compose.yaml does; return their addresses."""
    compose = yaml.safe_load((DOCKER / "compose.yaml").read_text())
    addresses = []
    for name in names:
        service = {"selector": {"app": name}, "ports": [{"port": 9092}]}
        cluster.apply(manifest("Service", name, spec=service))
        address = service_address(cluster, "default", name)
        settings = compose["x-kafka-environment"] | {
            "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://{address}",
            "CLUSTER_ID": new_cluster_id(),
        }
        container = {
            "name": "kafka",
            "image": KAFKA_IMAGE,
            "imagePullPolicy": "Never",
            "env": [{"name": key, "value": value} for key, value in settings.items()],
            "readinessProbe": {"tcpSocket": {"port": 9092}, "periodSeconds": 2},
        }
        spec = {"containers": [container], "enableServiceLinks": False}
        cluster.apply(manifest("Pod", name, spec=spec))
        addresses.append(address)
    cluster.output("kubectl", "wait", "pod", *names, "--for=condition=Ready", "--timeout=5m")
    return addresses


def service_address(cluster: KubernetesCluster, namespace: str, name: str) -> str:
    """Return the address of a Service's first port."""
    words = ("get", "service", name, f"--namespace={namespace}", "--output=json")
    spec = json.loads(cluster.output("kubectl", *words))["spec"]
    return join_address(spec["clusterIP"], spec["ports"][0]["port"])


class HelmRelease:
    """The release `dwcp` in a new namespace, which enforces Pod Security `restricted`."""

    def __init__(self, cluster: KubernetesCluster, namespace: str, scheme: str = "http") -> None:
        self.cluster = cluster
        self.namespace = namespace
        self.scheme = scheme
        self.kubectl("create", "namespace", namespace)
        policy = "pod-security.kubernetes.io/enforce=restricted"
        self.kubectl("label", "namespace", namespace, policy)
        self.add_secret("dwcp-tokens", TOKENS)

    @property
    def url(self) -> str:
        return f"{self.scheme}://{service_address(self.cluster, self.namespace, 'dwcp')}"

    def add_secret(self, name: str, texts: dict[str, str]) -> None:
        self.cluster.apply(manifest("Secret", name, self.namespace, stringData=texts))

    def kubectl(self, *words) -> str:
        return self.cluster.output("kubectl", f"--namespace={self.namespace}", *words)

    def helm(self, *words, text: str | None = None) -> str:
        return self.cluster.output("helm", f"--namespace={self.namespace}", *words, text=text)

    def install(self, values: dict, chart: Path = CHART) -> None:
        text = json.dumps({"image": NODE_IMAGE} | values)
        self.helm("install", "dwcp", chart, "--values=-", _SMALL_REQUESTS, text=text)

    def upgrade(self, *options: str) -> None:
        """Begin an update to today's chart."""
        self.helm("upgrade", "dwcp", CHART, "--reuse-values", *options)

    def wait_until_updated(self) -> None:
        self.kubectl("rollout", "status", "statefulset/dwcp", "--timeout=6m")

    def pods(self, *options: str) -> list[str]:
        return self.kubectl(
            "get", "pods", *options, "--output=jsonpath={.items[*].metadata.name}"
        ).split()

    def exec(self, pod: str, *words: str) -> subprocess.CompletedProcess:
        return self.cluster.run(
            "kubectl", "exec", f"--namespace={self.namespace}", pod, "--", *words
        )

    def succeeds(self, *words: str) -> bool:
        return self.exec("dwcp-0", *words).returncode == 0

    def status(self, pod: str) -> dict:
        answer = self.kubectl("exec", pod, "--", "dwcp", "status", "--json")
        return json.loads(answer)["nodes"][0]

    def wait_until_healthy(self) -> None:
        """Wait until no pod reports any problem, not even a warning."""
        eventually(
            lambda: not any(self.status(pod)["problems"] for pod in self.pods()),
            f"no problem in {self.namespace}",
        )

    def container(self, pod: str) -> dict:
        """Return the status of a pod's container; empty while there is none."""
        text = self.kubectl("get", "pod", pod, "--ignore-not-found", "--output=json")
        statuses = json.loads(text or "{}").get("status", {}).get("containerStatuses", [{}])
        return statuses[0]

    def restart_container(self, pod: str) -> None:
        """Kill a pod's container, and wait until the next one is ready."""
        killed_id = self.container(pod)["containerID"]
        self.cluster.kill_container(killed_id)

        def is_replaced() -> bool:
            container = self.container(pod)
            return container["containerID"] != killed_id and container["ready"]

        eventually(is_replaced, f"the next container of {pod}")

    def can_evict(self, pod: str) -> bool:
        """Tell whether the disruption budget lets a drain take a pod."""
        eviction = manifest("Eviction", pod, self.namespace) | {"apiVersion": "policy/v1"}
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction?dryRun=All"
        words = ("create", f"--raw={path}", "--filename=-")
        done = self.cluster.run("kubectl", *words, text=json.dumps(eviction))
        assert done.returncode == 0 or "disruption budget" in done.stderr, done.stderr
        return done.returncode == 0

    def describe(self) -> str:
        """Return what explains a failed test."""
        namespace = f"--namespace={self.namespace}"
        logs = (
            "logs",
            namespace,
            "--selector=app.kubernetes.io/name=dwcp",
            "--prefix",
            "--tail=60",
        )
        answers = [
            self.cluster.run("kubectl", "get", "pods,events", namespace),
            self.cluster.run("kubectl", *logs),
            *(self.exec(pod, "dwcp", "status") for pod in self.pods()),
        ]
        return "\n".join(answer.stdout + answer.stderr for answer in answers)

"""Builds the images for `make docker-images`: both, or `kafka` or `node`.

No registry is asked where one cannot be reached: Kafka's image is the jars and the Java that this
machine runs Kafka with anyway, on nothing; a node's image stands on DWCP_PYTHON_IMAGE, else on
python:X.Y-slim-bookworm, and where that cannot be had on a base made by debootstrap.
"""

import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterable, Iterator
from os import environ
from pathlib import Path
from typing import Final

from connectors.embedded.jars import EMBEDDED_VERSIONS, UNRECORDED_VERSION, ensure_jars
from connectors.embedded.java import find_java
from tests.harness.containers.engine import NoEngineError, answers, docker, has_image
from tests.harness.repository import ROOT

KAFKA_IMAGE: Final = "dwcp-kafka"
NODE_IMAGE: Final = "dwcp-node"
SANDBOX_IMAGE: Final = "dwcp-sandbox"
BASE_IMAGE: Final = "dwcp-python-base"
DOCKER: Final = ROOT / "docker"
_PYTHON_PACKAGES: Final = ("python3", "python3-venv", "libpython3-dev", "ca-certificates")
_TOOLS: Final = ("sh", "env", "sed", "tr", "mkdir", "sync")
_LIBRARY: Final = re.compile(r"(/\S+)(?: \(0x|$)", re.MULTILINE)


def main() -> None:
    """Build what is asked for, all if nothing is."""
    wanted = sys.argv[1:] or ["kafka", "node"]
    builders = {"kafka": build_kafka, "node": build_node}
    address = environ.get("DOCKER_HOST") or "unix:///var/run/docker.sock"
    if not answers(address):
        sys.exit(
            f"no container engine answers on {address}: docker/README.md tells how to have one"
        )
    for name in wanted:
        sys.stderr.write(f"building {name} ...\n")
        builders[name](address)


def check_runs_containers(address: str) -> None:
    """Raise NoEngineError unless a bare shell runs: in a sandbox, dockerd may start in vain."""
    shell = Path("/bin/sh")
    with tempfile.NamedTemporaryFile() as archive:
        with tarfile.open(archive.name, "w", dereference=True) as tar:
            for path in (shell, *_needed(shell)):
                tar.add(path)
        try:
            image = docker(address, "import", archive.name).strip()
            docker(address, "run", "--rm", image, str(shell), "-c", ":")
        except RuntimeError as error:
            raise NoEngineError(str(error)) from error


def build_kafka(address: str) -> str:
    """Build Kafka's image and return its name."""
    with tempfile.TemporaryDirectory(prefix="dwcp-kafka-") as context:
        shutil.copytree(DOCKER / "kafka", context, dirs_exist_ok=True)
        write_root(Path(context, "root.tar"))
        docker(address, "build", "--tag", KAFKA_IMAGE, context)
    return KAFKA_IMAGE


def build_node(
    address: str, *, is_offline: bool = False, source: Path = ROOT, name: str = NODE_IMAGE
) -> str:
    """Build a node's image and return its name; `is_offline` if the engine has no network."""
    base = _debootstrapped(address, is_offline=True) if is_offline else _python_base(address)
    # An engine without iptables gives containers no route to the package indexes.
    options = ["--network=host", f"--build-arg=BASE={base}", f"--tag={name}"]
    docker(address, "build", *options, str(source))
    return name


def build_sandbox(address: str) -> str:
    """Build the image whose process holds a pod's namespaces, from a node's; return its name."""
    with tempfile.TemporaryDirectory(prefix="dwcp-sandbox-") as context:
        text = f'FROM {NODE_IMAGE}\nENTRYPOINT ["sleep", "infinity"]\n'
        Path(context, "Dockerfile").write_text(text)
        docker(address, "build", "--tag", SANDBOX_IMAGE, context)
    return SANDBOX_IMAGE


def write_root(archive: Path) -> None:
    """Write the files of Kafka's image: Java, jars, a few tools, and the libraries of all."""
    java = find_java().executable.resolve()
    home = java.parent.parent
    tools = {f"bin/{name}": Path(shutil.which(name) or "").resolve() for name in _TOOLS}
    programs = [*tools.values(), java, *home.rglob("lib/**/*.so")]
    with tarfile.open(archive, "w") as tar:
        tar.add(home, "kafka/java")
        for version in EMBEDDED_VERSIONS:
            for jar in ensure_jars(version=version):
                tar.add(jar, f"kafka/libs-{version}/{jar.name}")
        link = tarfile.TarInfo("kafka/libs")  # the class path of users who run Kafka's tools
        link.type, link.linkname = tarfile.SYMTYPE, f"libs-{UNRECORDED_VERSION}"
        tar.addfile(link)
        for name, path in tools.items():
            tar.add(path, name)
        for library in sorted(_libraries(programs, home)):
            tar.add(library.resolve(), str(library).lstrip("/"))
        for folder in ("tmp", "var/lib/kafka/data"):
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o777
            tar.addfile(entry)


def _libraries(programs: Iterable[Path], home: Path) -> set[Path]:
    """Return the libraries of the system that some programs need, the loader among them."""
    return {path for program in programs for path in _needed(program) if home not in path.parents}


def _needed(program: Path) -> Iterator[Path]:
    done = subprocess.run(
        [shutil.which("ldd") or "ldd", str(program)], capture_output=True, text=True, check=False
    )
    for name in _LIBRARY.findall(done.stdout):
        yield Path(name)


def _python_base(address: str) -> str:
    minor = f"{sys.version_info.major}.{sys.version_info.minor}"
    wanted = environ.get("DWCP_PYTHON_IMAGE", f"python:{minor}-slim-bookworm")
    if has_image(address, wanted):
        return wanted
    try:
        docker(address, "pull", wanted)
    except RuntimeError as error:
        sys.stderr.write(f"{error}\nmaking a base by debootstrap\n")
        return _debootstrapped(address)
    return wanted


def _debootstrapped(address: str, *, is_offline: bool = False) -> str:
    if has_image(address, BASE_IMAGE):
        return BASE_IMAGE
    if shutil.which("debootstrap") is None:
        sys.exit("a base without a registry takes debootstrap")
    with tempfile.TemporaryDirectory(prefix="dwcp-base-") as name:
        root = Path(name) / "root"
        _debootstrap(root, _PYTHON_PACKAGES)
        if is_offline:
            _add_debian_packages(root)
            _add_wheels(root)
        archive = Path(name) / "root.tar"
        with tarfile.open(archive, "w") as tar:
            tar.add(root, ".")
        docker(address, "import", str(archive), BASE_IMAGE)
    return BASE_IMAGE


def _debootstrap(root: Path, packages: Iterable[str], *options: str) -> None:
    command = ["debootstrap", "--variant=minbase", f"--include={','.join(packages)}", *options]
    # It mounts /proc, which an interrupted run would leave behind.
    command = ["unshare", "--mount", *command, "bookworm", str(root)]
    subprocess.run(command, check=True, stdout=sys.stderr)


def _add_debian_packages(root: Path) -> None:
    """Give apt a local source of what the Dockerfile installs, without installing any of it."""
    lines = re.findall(r"--no-install-recommends ([\w .+-]+)", (ROOT / "Dockerfile").read_text())
    download = root.with_name("download")
    _debootstrap(download, " ".join(lines).split(), "--download-only")
    folder = (download / "var/cache/apt/archives").rename(root / "debs")
    command = ["dpkg-scanpackages", "."]
    (folder / "Packages").write_bytes(subprocess.check_output(command, cwd=folder))
    (root / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/debs ./\n")


def _add_wheels(root: Path) -> None:
    """Give pip a local source of DWCP's dependencies; the Dockerfile builds DWCP itself."""
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project, extras = pyproject["project"], pyproject["project"]["optional-dependencies"]
    command = [sys.executable, "-m", "pip", "wheel", "--quiet", f"--wheel-dir={root / 'wheels'}"]
    command += [f"--constraint={ROOT / 'requirements.lock'}", *project["dependencies"]]
    command += [*extras["aws"], *extras["kerberos"], *pyproject["build-system"]["requires"]]
    subprocess.run(command, check=True)
    (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")


if __name__ == "__main__":
    main()

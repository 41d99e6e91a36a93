"""A host of the Go fleet example that supervises one tiny guest, named `web`."""

import contextlib
import shlex
import subprocess

import psutil

from tests.harness.bare_guests import blank, drive
from tests.harness.guest import guest_command


class FleetHost:
    """It has its region's name. Its QEMUs outlive the service, so `close` ends them."""

    def __init__(self, program, region, url, images, environment, disk_start=b""):
        self.folder = images / "web"
        self.folder.mkdir(parents=True)
        self.monitor = self.folder / "qmp.sock"
        self._command = [program, "-url", url, "-ttl", "120s"]  # a killed service seems alive
        self._environment = environment
        disk = blank(self.folder / "disk.img", disk_start)
        qemu = shlex.join(guest_command(*drive(disk), is_linux=False))
        launcher = self.folder / "launch"
        launcher.write_text(f'#!/bin/sh\necho "$$ $1" >> launches\nexec {qemu} "$@" >> serial\n')
        launcher.chmod(0o700)
        for name in ("launches", "serial"):
            (self.folder / name).touch()
        self._role = ["-folder", images, "-launcher", launcher, "-region", region, "host", region]
        self.start_service()

    def start_service(self):
        self._service = subprocess.Popen([*self._command, *self._role], env=self._environment)

    def kill_service(self):
        self._service.kill()
        self._service.wait()

    def accepts(self, *words):
        command = [*self._command, *words]
        return subprocess.run(command, env=self._environment, check=False).returncode == 0

    def launches(self):
        return ["wait" if "-incoming" in line else "boot" for line in self._lines("launches")]

    def counted(self):
        """Return what the guest has said here. A move may cut a line in two."""
        return [int(line[6:]) for line in self._lines("serial") if len(line) == len("count 000001")]

    def kill_qemu(self):
        for line in self._lines("launches"):
            with contextlib.suppress(psutil.Error):
                process = psutil.Process(int(line.split()[0]))
                if self.folder.samefile(process.cwd()):  # or its pid was used again
                    process.kill()

    def close(self):
        self.kill_service()
        self.kill_qemu()

    def _lines(self, name):
        return (self.folder / name).read_text().splitlines()

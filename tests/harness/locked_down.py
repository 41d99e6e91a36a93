"""Runs a command as a hardened container does: an unknown user id, no home, nothing writable."""

import subprocess

import pytest

_SCRIPT = """
while read -r _ folder _; do
    case $folder in /proc*|/sys*) ;; *) mount -o remount,bind,ro "$folder" 2>/dev/null;; esac
done < /proc/mounts
for folder in /tmp /var/tmp /dev/shm .; do test -w $folder && exit 1; done
exec unshare --map-user=54321 --map-group=54321 env -u HOME -u USER -u LOGNAME \
    -u XDG_DATA_HOME -u XDG_CACHE_HOME -u TMPDIR "$@"
"""
_PREFIX = ["unshare", "--map-root-user", "--mount", "sh", "-c", _SCRIPT, "sh"]


def locked_down():
    """Return the words to put before a command; skip the test if the machine cannot do it."""
    try:
        subprocess.run([*_PREFIX, "true"], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs Linux with user namespaces")
    return _PREFIX

"""Which user of this machine has dialled a loopback connection. Only Linux tells; see sock_diag(7).

The kernel finds the caller's socket by its addresses, so the cost does not grow with their number.
"""

import errno
import os
import socket
import struct
import sys
from functools import cache
from pathlib import Path
from typing import Final

_ROOT: Final = 0
_UNMAPPED: Final = 65_534  # `nobody`, and how a user namespace shows every user outside it
_ALL_MAPPED: Final = ["0", "0", "4294967295"]

_NETLINK_SOCK_DIAG: Final = 4
_DONE: Final = 3
_BY_FAMILY: Final = 20
_ASK_FOR_ONE: Final = 0x1
_ASK_FOR_LIST: Final = 0x301
_LISTENING: Final = 10
_ANY_COOKIE: Final = b"\xff" * 8
_ANSWER_BYTES_MAX: Final = 8_192
_HEADER: Final = struct.Struct("=IHH8x")  # nlmsghdr: length, type, flags
_ENDS: Final = struct.Struct("!HH16s16s")  # inet_diag_sockid: both ports, and both addresses
_QUESTION: Final = struct.Struct("=BB6x36s4x8s")  # inet_diag_req_v2: family, protocol, ends, cookie
_SOCKET: Final = struct.Struct("=xB62xII")  # inet_diag_msg: state, uid, inode
_UNSUPPORTED: Final = (errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EPERM, errno.EACCES)


@cache
def tells_callers() -> bool:
    """Tell whether this system names a socket's owner. macOS, WSL 1 and gVisor do not."""
    if sys.platform != "linux":
        return False
    try:
        kind, body = _ask(_ASK_FOR_LIST, socket.AF_INET, b"")  # of the sockets in no state
    except OSError as error:
        if error.errno in _UNSUPPORTED:
            return False
        raise  # a passing failure must not open the port for good
    return kind == _DONE and not any(body)  # a kernel without tcp_diag puts an error there


def stranger_at(connection: socket.socket) -> str | None:
    """Describe who has dialled an accepted connection, unless that is our own user or root.

    Where the system does not tell, nobody is a stranger.
    """
    try:
        if not tells_callers():
            return None
        uid = _caller_uid(connection)
        if uid is None:
            return "a caller that has hung up, or is outside this network namespace"
        if uid == _UNMAPPED and not _sees_all_users():
            return "a user outside this user namespace"
    except OSError as error:
        return f"a caller whose user is unknown ({error})"
    return None if uid in (_ROOT, os.geteuid()) else f"uid {uid}"


def _caller_uid(connection: socket.socket) -> int | None:
    their_host, their_port, *_ = connection.getpeername()
    our_host, our_port, *_ = connection.getsockname()
    family = connection.family
    addresses = (socket.inet_pton(family, host) for host in (their_host, our_host))
    kind, body = _ask(_ASK_FOR_ONE, family, _ENDS.pack(their_port, our_port, *addresses))
    if kind != _BY_FAMILY:
        return None
    state, uid, inode = _SOCKET.unpack_from(body)
    # A socket that its process has closed may show uid 0. Once it is gone, the kernel answers with
    # whoever listens on its port.
    return None if inode == 0 or state == _LISTENING else int(uid)


def _ask(flags: int, family: int, ends: bytes) -> tuple[int, bytes]:
    """Return the type and the body of the kernel's answer, which it gives at once."""
    question = _QUESTION.pack(family, socket.IPPROTO_TCP, ends, _ANY_COOKIE)
    header = _HEADER.pack(_HEADER.size + len(question), _BY_FAMILY, flags)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + question)
        answer = kernel.recv(_ANSWER_BYTES_MAX, socket.MSG_DONTWAIT)
    _, kind, _ = _HEADER.unpack_from(answer)
    return kind, answer[_HEADER.size :]


def _sees_all_users() -> bool:
    return Path("/proc/self/uid_map").read_text().split() == _ALL_MAPPED

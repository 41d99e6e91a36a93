"""The private modules of `dwcp_client`, on which the commands stand.

The wheel carries them in this folder, and a checkout reads them from `clients/python`. They are
imported under this package's name, so an installed `dwcp_client` of any version is left alone.
"""

from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dwcp_client._answers import parse_answer
    from dwcp_client._guarded import KEY_OBSTACLES, post_guarded
    from dwcp_client._key_commands import ANSWER_S, KeyCommands, KeyValue, key_path
    from dwcp_client._locks import LOCKS, STOP_SHARE, Lock, Locks, lock_key
    from dwcp_client._logs import Logs
    from dwcp_client._nodes import Credentials, Nodes, Request, bearer_header, is_unsent
    from dwcp_client._values import DwcpError as ClientError
    from dwcp_client._values import LogEntry
else:
    __path__.append(str(Path(__file__).resolve().parents[3] / "clients/python/dwcp_client"))

    from dwcp.client.shared._answers import parse_answer
    from dwcp.client.shared._guarded import KEY_OBSTACLES, post_guarded
    from dwcp.client.shared._key_commands import ANSWER_S, KeyCommands, KeyValue, key_path
    from dwcp.client.shared._locks import LOCKS, STOP_SHARE, Lock, Locks, lock_key
    from dwcp.client.shared._logs import Logs
    from dwcp.client.shared._nodes import Credentials, Nodes, Request, bearer_header, is_unsent
    from dwcp.client.shared._values import DwcpError as ClientError
    from dwcp.client.shared._values import LogEntry

__all__ = [
    "ANSWER_S",
    "KEY_OBSTACLES",
    "LOCKS",
    "STOP_SHARE",
    "ClientError",
    "Credentials",
    "KeyCommands",
    "KeyValue",
    "Lock",
    "Locks",
    "LogEntry",
    "Logs",
    "Nodes",
    "Request",
    "bearer_header",
    "is_unsent",
    "key_path",
    "lock_key",
    "parse_answer",
    "post_guarded",
]

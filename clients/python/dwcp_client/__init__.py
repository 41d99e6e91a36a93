"""Read and write state that DWCP replicates between regions.

`Client` talks to a region's nodes over HTTP. `FakeClient` has the same methods for entities and
keeps them in memory, for tests.
"""

from dwcp_client._tables import LiveTable
from dwcp_client._values import DwcpError, Entity, Health, LogEntry, LogSnapshot, Progress
from dwcp_client._writes import UnreviewedToken, WriteOptions
from dwcp_client.client import Client
from dwcp_client.fake import FakeClient
from dwcp_client.keys import KeyValue, Leader, Lock

__all__ = [
    "Client",
    "DwcpError",
    "Entity",
    "FakeClient",
    "Health",
    "KeyValue",
    "Leader",
    "LiveTable",
    "Lock",
    "LogEntry",
    "LogSnapshot",
    "Progress",
    "UnreviewedToken",
    "WriteOptions",
]

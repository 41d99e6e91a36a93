"""A `Membership` for tests of one part. Tests of wiring use simulated nodes instead."""

from streams.federation.io.directory_store import DirectoryStore
from streams.federation.io.membership import ForwardingTrust, Membership
from streams.federation.peers import Peers
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from streams.settings_topic import SettingsView


def membership_of(region, residency=None, peers=None, view=None):
    """Return one whose rules the test binds itself. It follows the directory only with a `view`."""
    residency = residency or Residency()
    store = DirectoryStore(region, view or SettingsView(None))
    lease = Lease.within_process()  # so a changed rule ends no session
    return Membership(peers or Peers(region, {}), store, residency, lease, ForwardingTrust(), tuple)

"""The rarer ways by which state could leave a region."""

from streams import topics
from streams.state.repair.verifier import FIRST_S
from tests.harness.simulated.topology import federate, simulated

KEPT_AT_HOME = {"key_spaces": {"patients": ()}}


@simulated
async def test_a_relay_for_an_older_node_withholds_as_the_origin_does():
    mesh = await federate(["ab", "ac", "bc"])
    for name, relays in (("a", []), ("b", []), ("c", ["b"])):
        mesh[name].configure(gossip={"enabled": False}, fallback={"relays": relays})
    mesh["a"].configure(residency={"key_spaces": {"patients": ("b",)}})
    mesh["c"].is_legacy = True
    mesh.cut("a", "c")
    await mesh.start()
    await mesh.write("a", 4, "patients")
    public = await mesh.write("a", 4)
    await mesh.until(lambda: public <= mesh["c"].entities(), 15, "the relayed changes")

    assert mesh["b"].entities() == mesh.written
    assert mesh["c"].entities() == public
    assert "patients/" not in str(mesh["c"].records(topics.REPLICA))


@simulated
async def test_anti_entropy_brings_no_restricted_entity():
    pair = await federate(["ab"])
    pair["a"].configure(residency=KEPT_AT_HOME)
    await pair.start()
    await pair.write("a", 4, "patients")
    public = await pair.write("a", 4)
    await pair.sleep(FIRST_S + 3)

    assert pair["b"].entities() == public
    assert not pair["b"].node.digests.contradictions


@simulated
async def test_a_heartbeat_says_nothing_of_state_that_is_not_replicated():
    pair = await federate(["ab"])
    pair["a"].configure(state={"replicated": False})
    await pair.start()
    await pair.write("a", 4)
    await pair.sleep(5)

    heard = pair["b"].node.digests.peers["a"].partitions.values()
    assert {(digest.fingerprint, digest.entity_count) for digest in heard} == {(0, 0)}

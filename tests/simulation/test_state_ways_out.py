"""The rarer ways by which state could leave a region."""

from streams.state.repair.verifier import FIRST_S
from tests.harness.simulated.topology import federate, simulated

KEPT_AT_HOME = {"key_spaces": {"patients": ()}}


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

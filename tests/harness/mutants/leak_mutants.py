"""Ways out of a region without their gate. The simulation of marks has to find what leaks."""

from typing import Final

from tests.harness.mutants.planting import Mutant

LEAKING: Final = (
    Mutant(
        "leak: the own log is sent whole",
        "streams.state.gossip.sending.sender:StateSender._read_own",
        "readable, self._port.peer\n",
        "readable, self._port.peer\n) if False else (readable, 0\n",
    ),
    Mutant(
        "leak: a forwarder passes on all that it has",
        "streams.state.gossip.sending.forwarder:Forwarder._forward",
        "policy.residency.withhold([taken], peer)",
        "[taken], 0",
    ),
    Mutant(
        "leak: a state transfer gives entities whole",
        "streams.state.repair.share:Share.filter",
        "filtered(record, origins.given, origins.encrypted, is_private=origins.is_private)",
        "record",
    ),
    Mutant(
        "leak: a baseline is trained on any record",
        "streams.links.io.baselines:Baselines._sample",
        " and self._residency.is_free(record)",
        "",
    ),
    Mutant(
        "leak: the mirror's source sends any topic",
        "streams.mirror.source.session:MirrorSource._refusal",
        "gate.refusal(topic, self._target, Use.MIRROR)",
        '""',
    ),
    Mutant(
        "leak: another region's request is answered unchecked",
        "streams.web.server.residency:check_residency",
        "_contents(call)",
        "()",
    ),
    Mutant(
        "leak: only one node's file binds a region",
        "streams.security.announcements:strictest_of",
        "Restrictions.strictest,",
        "lambda _, last: last,",
    ),
)

"""What a person is told where a command or a read does not do what they meant."""

import json
from unittest.mock import Mock

from dwcp.cli import terminal
from tests.harness.cli import typed
from tests.harness.simulated.application_loss import application
from tests.harness.simulated.topology import converged, simulated
from tests.harness.waiting import pause_s


@simulated
async def test_a_read_during_a_cut_is_told_of_the_cut():
    federation = await converged(["ab"])
    await federation.sleep(5)
    federation.cut("a", "b")

    for pause, cause in ((3.5, "the network may be cut"), (20, "no route from a")):
        await federation.sleep(pause)
        command = "state get vm/1 --max-staleness-s 1 --on-stale fail --json"
        refusal = json.loads((await typed(command, federation["b"].node)).stdout)["error"]

        assert cause in refusal["message"]
        assert "on_stale=serve" in refusal["message"]
        assert "its route works" not in refusal["message"]


async def test_dump_warns_of_a_token_and_still_takes_it_for_an_id(node):
    for entity in ("0.a.0", "vm"):
        written = await typed(f"state put {entity} {{}} --json", node)
    token = json.loads(written.stdout)["token"]
    await typed(f"state get vm --after {token}", node)

    for after, is_warned in ((token, True), ("0.a.0", True), ("1.2.3", False), ("17", False)):
        dump = await typed(f"state dump --after {after}", node)

        assert (dump.exit_code, json.loads(dump.stdout)["entity"]) == (0, "vm")
        assert (f"state get ENTITY --after {after}" in " ".join(dump.stderr.split())) == is_warned


async def test_add_warns_before_it_abandons_a_mirror_topic(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(terminal, "time", Mock(sleep=Mock(side_effect=KeyboardInterrupt)))
    monkeypatch.setattr(terminal, "is_at_terminal", lambda: True)
    async with application() as loss:

        async def add(words):
            return await typed(f"mirror add {words} --from a --to b", loss.b.node)

        async def rules():
            return (await loss.b.node.read("/mirror/rules"))["rules"]

        await loss.protect()
        for harmless in ("app-* --same-name --limit-mib-s 9", "future --as later", "other"):
            assert (await add(harmless)).exit_code == 0
        await pause_s(10)
        before = await rules()

        for words, abandoned in (
            ("app-* --limit-mib-s 5", "app-"),
            ("app-orders", "app-orders in b will get no more records, and a.app-orders will"),
            ("future", "later in b will get no more records, and a.future will"),
            ("other --same-name", "a.other in b will get no more records, and other will"),
        ):
            stopped = await add(words)
            assert (stopped.exit_code, await rules()) == (1, before)
            assert stopped.stderr.startswith(abandoned)

        assert (await add("future --yes")).exit_code == 0
        assert (await add("other --same-name --json")).exit_code == 0
        monkeypatch.setattr(terminal, "is_at_terminal", lambda: False)
        in_script = await add("app-orders")
        assert (in_script.exit_code, "no longer updated" in in_script.stdout) == (0, True)

"""The Python examples of the guides to state print what their comments say."""

import ast
import re

import pytest

from connectors.timing import wall_ms
from tests.harness.markdown import fenced
from tests.harness.repository import ROOT
from tests.harness.simulated.nodes.world import LEAN, Timers, World, merged

SETTINGS = merged(LEAN, {"state": {"partition_count": 1}})


@pytest.mark.parametrize("page", ["writing-state.md", "reading-state.md"])
async def test_the_python_examples_print_what_they_say(page):
    examples = "".join(fenced((ROOT / "docs/services" / page).read_text(), "python"))
    expected = re.findall(r"print\(.*\)  # (.*)", examples)
    printed = []
    async with World(("eu-west", "us-east"), settings=SETTINGS, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        for port, region in enumerate(world, 6066):
            examples = examples.replace(f"http://127.0.0.1:{port}", region.node.url)
        simulated_now = f"datetime.fromtimestamp({wall_ms() / 1000}, UTC)"
        examples = examples.replace("datetime.now(UTC)", simulated_now)
        code = compile(examples, page, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)

        await eval(code, {"print": printed.append})  # noqa: S307 - our own page

    assert expected
    assert [*map(str, printed)] == expected

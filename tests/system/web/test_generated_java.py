"""The clients that openapi-generator makes for Java compile, and read what nodes answer."""

import asyncio
import json
import os
import shutil
import subprocess

import pytest

from streams.web import openapi
from streams.web.api.operation import JSON
from streams.web.generators import operation_id
from tests.harness.described import published
from tests.harness.operations.examples import AREAS, load
from tests.harness.operations.stage import full_stage
from tests.harness.repository import ROOT
from tests.harness.virtual_time import run
from tests.harness.web_node import ON, one_region

GENERATOR = "org.openapitools:openapi-generator-cli:7.27.0"
SOURCES = ROOT / "tests/harness/generated_java"
DEFAULT_LIBRARY = "okhttp-gson"
CALLS = {
    DEFAULT_LIBRARY: "entities text lists errors keys",
    # Gson rounds the numbers in documents and sends no null. The example mends this one's charset.
    "native": "entities lists errors keys numbersInDocuments nulls",
}

pytestmark = [
    pytest.mark.long("the tests of Java clients in repository/test_api.py"),
    pytest.mark.skipif(not shutil.which("mvn"), reason="Maven is not installed"),
    pytest.mark.timeout(900),
]


class JavaClient:
    """A client that is generated and built as its own pom.xml says, with our callers beside it."""

    def __init__(self, library, folder):
        self.library = library
        self.folder = folder
        (folder / "openapi.json").write_text(openapi.description())
        self._run(f"mvn -B -q dependency:copy -Dartifact={GENERATOR} -DoutputDirectory=.")
        (jar,) = folder.glob("*.jar")
        option = "" if library == DEFAULT_LIBRARY else f"--library {library}"
        self._run(f"java -jar {jar.name} generate -g java -i openapi.json {option}")
        for source in (*SOURCES.glob("*.java"), SOURCES / library / "Library.java"):
            shutil.copy(source, folder)
        self._run("mvn -B -q compile dependency:copy-dependencies -DincludeScope=compile")
        self._run(
            "javac -cp target/classes:target/dependency/* Calls.java Rewrite.java Library.java"
        )

    def java(self, words):
        self._run(f"java -cp .:target/classes:target/dependency/* {words}")

    def _run(self, line):
        variables = os.environ | {"LC_ALL": "C"}  # Java 17 takes its charset from the locale
        subprocess.run(line.split(), cwd=self.folder, env=variables, check=True)


@pytest.fixture(scope="module", params=CALLS)
def client(request, tmp_path_factory):
    return JavaClient(request.param, tmp_path_factory.mktemp("java"))


async def answers_of(area):
    """Return the successful answers to an area's examples, each with its operation's id."""
    answers = []
    async with full_stage(area) as stage:
        for example in load(area)[1]:
            request = example.variants()["example"]
            answer = await stage.attempt(example, request)
            route = published().route(request.method, request.path)
            is_public = route and "between nodes" not in example.name
            is_json = answer.status == 200 and answer.media_type == JSON
            # The description has no model, and bounds that Gson would round.
            if is_public and is_json and route != "/openapi.json":
                answers.append((operation_id(request.method, route), answer.json))
    return answers


@pytest.fixture(scope="module")
def answers():
    return [answer for area in AREAS for answer in run(answers_of(area))]


def leaves(value, path=""):
    """Yield the values within a JSON value, by path. Clients need not write a null back."""
    if isinstance(value, dict | list):
        for key, member in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(member, f"{path}/{key}")
    elif value is not None:
        yield path, value


def test_the_models_keep_every_answer_also_of_a_later_release(client, answers):
    later = [(name, answer | {"added_later": "yes"}) for name, answer in answers]
    path = client.folder / "answers.txt"
    path.write_text("".join(f"{name} {json.dumps(answer)}\n" for name, answer in later))

    client.java(f"Rewrite {path.name}")

    kept = map(json.loads, path.read_text().splitlines())
    lost = [
        (name, missing)
        for (name, answer), rewritten in zip(answers, kept, strict=True)
        if (missing := set(leaves(answer)) - set(leaves(rewritten)))
    ]
    assert not lost
    assert len(dict(answers)) > 80


async def test_calls_work(client):
    async with one_region(consensus=ON) as region:
        node = await region.elected()
        await asyncio.to_thread(client.java, f"Calls {node.url} {CALLS[client.library]}")

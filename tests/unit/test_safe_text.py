"""An error's second text holds no user's value, and stays useful."""

import threading
import time
from types import SimpleNamespace

import aiohttp
import pydantic
import pytest

from connectors.retries import describe
from dwcp.node.logs import hide_values
from schemas import errors
from schemas.safe_text import safe_text, safe_traceback, without_credentials, without_values
from streams.federation.peers import check_address
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.web.state.global_keys import GlobalKeys

MARK = "Ann-4711"


@pytest.mark.parametrize(
    "error",
    [
        errors.InvalidChangeError(f"/{MARK}", MARK, "give a string"),
        errors.MalformedEventError(MARK),
        errors.UnknownBaseError("clinic", MARK, 7),
        errors.TaskGraphError("task", MARK, "rename one"),
        errors.PlannerError(MARK).logged_as("it cannot be placed"),
        aiohttp.ConnectionTimeoutError(
            f"Connection timeout to host http://127.0.0.1:6066/state/{MARK}"
        ),
    ],
)
def test_health_shows_no_value_but_the_caller_gets_it(error):
    assert MARK not in describe(error)
    assert MARK in str(error)
    assert type(str(error)) is str


def test_a_problem_shows_no_value():
    error, shorter = errors.ConflictError(f"path = /{MARK}"), errors.ConflictError("path = ")
    assert str(shorter) in str(error)

    problem = Problem("state", ProblemKind.OTHER, Severity.DEGRADED, f"partition 3: {error}")

    assert problem.cause == "partition 3: the change does not fit what its entity holds"


@pytest.mark.parametrize(
    "read",
    [
        int,
        {}.__getitem__,
        pydantic.TypeAdapter(int).validate_python,
        lambda text: f"{text}\xe9".encode("ascii"),
    ],
)
def test_a_quoted_error_of_a_library_is_reduced_to_its_class(read):
    def wrap():
        try:
            read(MARK)
        except Exception as error:
            raise errors.BadUnitError(f"a unit: {error!r}") from error

    with pytest.raises(errors.BadUnitError) as raised:
        wrap()

    assert safe_text(raised.value) == f"a unit: {type(raised.value.__cause__).__name__}"
    assert MARK not in safe_traceback(raised.value)
    assert "in wrap" in safe_traceback(raised.value)


def test_messages_about_the_machine_and_settings_stay():
    with pytest.raises(ValueError, match="write host:port") as raised:
        check_address("nowhere")
    plain = [
        raised.value,
        OSError(28, "No space left on device"),
        errors.ConfigError("web.port", 80, "choose a free port"),
        errors.LogUnavailableError("orders/3 has no leader"),
    ]

    assert [safe_text(error) for error in plain] == [str(error) for error in plain]


@pytest.mark.parametrize(
    ("text", "safe"),
    [
        ("ssl://ann:p@ss/w@registry:8081: 503", "ssl://***@registry:8081: 503"),
        ("'ann:secret@kafka:9092'", "'***@kafka:9092'"),
        (
            "http://127.0.0.1/keys/remains?subject=patients/17: silent",
            "http://127.0.0.1/keys/remains?***: silent",
        ),
        ("User:ann@EXAMPLE.COM may not read", "User:ann@EXAMPLE.COM may not read"),
    ],
)
def test_logins_and_queries_of_addresses_are_hidden(text, safe):
    assert without_credentials(text) == safe


def test_a_login_or_query_of_any_length_is_hidden():
    long = "e" * 2_000  # as a JWT is

    assert without_credentials(f"ssl://ann:{long}@registry") == "ssl://***@registry"
    assert without_credentials(f"ann:{long}@kafka:9092") == "***@kafka:9092"
    assert without_credentials(f"ssl://{long}?key=1") == f"ssl://{long}?***"


@pytest.mark.parametrize("start", ["://", "'a:"])
def test_a_text_full_of_addresses_does_not_stall_the_node(start):
    began_s = time.thread_time()
    without_credentials(start * 100_000 + " @?")

    assert time.thread_time() - began_s < 0.5


def logged_while_handling(error, **event):
    try:
        raise error
    except type(error):
        return hide_values(None, "", event)


@pytest.mark.parametrize("error", [KeyError(2027), ValueError("mirror"), ValueError("error")])
def test_the_name_level_and_time_of_an_event_stay(error):
    event = {"event": "mirror.failed", "level": "error", "timestamp": "2027-01-02T13:00:00Z"}

    assert logged_while_handling(error, **event) == event


def test_an_error_that_cannot_be_printed_is_logged():
    event = logged_while_handling(KeyError(10**5_000), text="a KeyError", exc_info=True)

    assert event["text"] == "a KeyError"
    assert event["exception"].endswith("\nKeyError")


def test_an_error_is_formatted_only_for_a_text_that_may_quote_it():
    class HugeError(Exception):
        def __repr__(self):
            pytest.fail("that of a UnicodeDecodeError has all of its input")

    assert logged_while_handling(HugeError(), topic="orders") == {"topic": "orders"}


def test_an_error_is_found_each_time_that_it_is_formatted():
    lasting = errors.ConflictError(MARK)
    for count in range(100):
        str(lasting)
        for other in [errors.LogError("no leader") for _ in range(count)]:
            str(other)

        assert MARK not in without_values(f"{lasting}; {errors.LogError('no leader')}")


def test_the_errors_of_threads_stay():
    thread = threading.Thread()
    with pytest.raises(RuntimeError) as raised:
        thread.join()  # `start` raises "can't start new thread" in the same way

    assert safe_text(raised.value) == "cannot join thread before it is started"


async def test_an_entity_that_its_owner_cannot_show_is_not_named():
    async def refuse(_url):
        return 503, b""

    view = SimpleNamespace(store=SimpleNamespace(partition_of=lambda _: 3), readable={})
    forwarder = SimpleNamespace(
        read=lambda _, read: read(), owner_of=lambda _: "http://127.0.0.1:6066", ask=refuse
    )
    keys = GlobalKeys(SimpleNamespace(view=view), None, forwarder)

    with pytest.raises(errors.PartitionNotHeldError, match=MARK) as raised:
        await keys.document(f"requests/{MARK}")

    assert MARK not in describe(raised.value)

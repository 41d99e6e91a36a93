"""`python -m tests.harness.import_effects`: print what importing the wheel's modules changes."""

import asyncio
import contextlib
import gc
import importlib
import logging
import os
import pkgutil
import re
import signal
import sys
import threading
import warnings
from types import FunctionType

import faust
import structlog

from tests.harness.repository import PACKAGES, imports_of, module_of, shipped_files

LIBRARIES = ("aiokafka", "faust", "mode", "pysyncobj", "crdts", "fastavro")
# Registries that a library keeps of its users' subclasses and codecs, under the users' own names.
OUR_ENTRY = re.compile(rf"\['({'|'.join(PACKAGES)})\b")


def parts_of(name, value):
    """Yield a value by name, and what a patch could change inside it."""
    yield name, value
    if isinstance(value, FunctionType):
        yield f"{name} defaults", value.__defaults__
        yield from parts_of(f"{name} defaults by keyword", value.__kwdefaults__)
    elif type(value) is dict:
        yield from ((f"{name}[{key!r}]", entry) for key, entry in value.items())
    elif type(value) in (list, set):
        yield from ((f"{name} has {id(entry)}", entry) for entry in value)


def library_state(modules):
    for module in modules:
        for name, value in vars(module).items():
            if name.startswith("__") or isinstance(value, type(module)):
                continue
            yield from parts_of(f"{module.__name__}.{name}", value)
            if isinstance(value, type) and value.__module__ == module.__name__:
                for member_name, member in vars(value).items():
                    yield from parts_of(f"{module.__name__}.{name}.{member_name}", member)


def process_state():
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    loggers = [logger for logger in loggers if isinstance(logger, logging.Logger)]
    return {
        **{f"environment {name}": value for name, value in os.environ.items()},
        **{f"level of {logger.name}": logger.level or None for logger in loggers},
        **{
            f"{type(part).__name__} of {logger.name}": part
            for logger in loggers
            for part in (*logger.handlers, *logger.filters)
            if not isinstance(part, logging.NullHandler)  # as any library may have
        },
        "structlog": structlog.is_configured(),
        "event loop policy": type(asyncio.get_event_loop_policy()),
        "warnings": [*warnings.filters],
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "threads": threading.active_count(),
        "hooks": (sys.excepthook, sys.unraisablehook, sys.stdout, sys.stderr),
        "path": [*sys.path],
        "limits": (sys.getrecursionlimit(), sys.getswitchinterval(), gc.get_threshold()),
    }


def import_libraries(paths):
    """Import all that the files import from others, whose own effects are not ours to remove."""
    for name in sorted({name for path in paths for name in imports_of(path)}):
        if name.partition(".")[0] not in PACKAGES:
            with contextlib.suppress(ImportError, AttributeError):  # not on every machine
                pkgutil.resolve_name(name)
    for name in faust.__all__:  # it loads them on first use
        getattr(faust, name)


def main():
    paths = [path for path in shipped_files() if path.suffix == ".py"]
    import_libraries(paths)
    modules = [module for name, module in sys.modules.items() if name.startswith(LIBRARIES)]
    library, process = dict(library_state(modules)), process_state()
    for path in paths:
        importlib.import_module(module_of(path))
    library_now, process_now = dict(library_state(modules)), process_state()
    changed = [*library.keys() ^ library_now.keys()]
    changed += [n for n in library.keys() & library_now if library[n] is not library_now[n]]
    changed += [n for n in process | process_now if process.get(n) != process_now.get(n)]
    sys.stdout.write("\n".join(name for name in changed if not OUR_ENTRY.search(name)))


if __name__ == "__main__":
    main()

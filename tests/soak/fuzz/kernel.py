"""Give the compiled kernels damaged input under AddressSanitizer and UBSan.

    python -m tests.soak.fuzz.kernel [--kernel NAME] [--count 200000] [--seed N] [--crc-by-tables]

Each seed makes one fetch, event or flow. A sanitizer's finding, or a result that differs from the
Python kernel's, makes exit code 1. It needs gcc on Linux.
"""

import argparse
import os
import random
import subprocess
import sys
import tempfile
from pathlib import Path

from connectors.kernel import reference as batch_reference
from schemas.kernel import reference as event_reference
from schemas.kernels import compile_source, load, source_of
from tests.harness import event_kernel, kernels, keyed_kernel
from transport.hde.kernel import reference as keyed_reference

SANITIZERS = ("-g", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")
WARNINGS = ("-Wall", "-Wextra", "-Wno-unused-parameter", "-Werror")
KERNELS = {
    "batches": (batch_reference, kernels.assert_same_results, "fetches"),
    "events": (event_reference, event_kernel.assert_same_results, "events"),
    "keyed": (keyed_reference, keyed_kernel.assert_same_results, "flows"),
    "resumed": (keyed_reference, keyed_kernel.assert_same_resumption, "flows"),
}


def main() -> int:
    """Build each kernel, and run this module again with the sanitizer's library loaded first."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--kernel", choices=KERNELS, help="default: one after the other")
    parser.add_argument("--count", type=int, default=200_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--crc-by-tables", action="store_true", help="as on an old processor")
    parser.add_argument("--library", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.library:
        seeds = range(options.seed, options.seed + options.count)
        fuzz(options.kernel, load(options.library), seeds)
        return 0
    ask = [os.environ.get("CC") or "cc", "-print-file-name=libasan.so"]
    environment = os.environ | {
        "LD_PRELOAD": subprocess.check_output(ask, text=True).strip(),
        # Python frees little at its exit. No input here justifies an allocation of 64 MB.
        "ASAN_OPTIONS": "detect_leaks=0:max_allocation_size_mb=64",
        "PYTHONMALLOC": "malloc",
        "DWCP_KERNEL": "python",
    }
    flags = [*SANITIZERS, *WARNINGS, *["-DCRC_BY_TABLES"] * options.crc_by_tables]
    for name in [options.kernel] if options.kernel else KERNELS:
        with tempfile.TemporaryDirectory() as folder:
            library = compile_source(source_of(KERNELS[name][0]), Path(folder), flags)
            chosen = ["--kernel", name, "--library", str(library)]
            command = [sys.executable, "-m", __spec__.name, *sys.argv[1:], *chosen]
            if subprocess.run(command, env=environment, check=False).returncode:
                return 1
    return 0


def fuzz(name, compiled, seeds) -> None:
    _, assert_same_results, inputs = KERNELS[name]
    for seed in seeds:
        try:
            assert_same_results(compiled, random.Random(seed))
        except Exception as error:
            error.add_note(f"with --kernel {name} --seed {seed} --count 1")
            raise
    sys.stdout.write(f"the kernels agree on {len(seeds):,} {inputs}\n")


if __name__ == "__main__":
    sys.exit(main())

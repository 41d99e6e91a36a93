"""Give the compiled kernel damaged batches under AddressSanitizer and UBSan.

    python -m tests.soak.fuzz.kernel [--count 200000] [--seed N] [--crc-by-tables]

Each seed makes one fetch. A sanitizer's finding, or a result that differs from the Python
kernel's, makes exit code 1. It needs gcc on Linux.
"""

import argparse
import os
import random
import subprocess
import sys
import tempfile
from pathlib import Path

from connectors.kernel.compiler import compile_kernel
from connectors.kernel.selection import load
from tests.harness.kernels import assert_same_results

SANITIZERS = ("-g", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")
WARNINGS = ("-Wall", "-Wextra", "-Wno-unused-parameter", "-Werror")


def main() -> int:
    """Build the kernel, and run this module again with the sanitizer's library loaded first."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--count", type=int, default=200_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--crc-by-tables", action="store_true", help="as on an old processor")
    parser.add_argument("--library", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.library:
        fuzz(load(options.library), range(options.seed, options.seed + options.count))
        return 0
    ask = [os.environ.get("CC") or "cc", "-print-file-name=libasan.so"]
    environment = os.environ | {
        "LD_PRELOAD": subprocess.check_output(ask, text=True).strip(),
        # Python frees little at its exit. No input here justifies an allocation of 64 MB.
        "ASAN_OPTIONS": "detect_leaks=0:max_allocation_size_mb=64",
        "PYTHONMALLOC": "malloc",
        "DWCP_KERNEL": "python",
    }
    with tempfile.TemporaryDirectory() as folder:
        flags = [*SANITIZERS, *WARNINGS, *["-DCRC_BY_TABLES"] * options.crc_by_tables]
        library = compile_kernel(Path(folder), flags)
        command = [sys.executable, "-m", __spec__.name, *sys.argv[1:], "--library", str(library)]
        return int(subprocess.run(command, env=environment, check=False).returncode != 0)


def fuzz(compiled, seeds) -> None:
    for seed in seeds:
        try:
            assert_same_results(compiled, random.Random(seed))
        except Exception as error:
            error.add_note(f"with --seed {seed} --count 1")
            raise
    sys.stdout.write(f"the kernels agree on {len(seeds):,} fetches\n")


if __name__ == "__main__":
    sys.exit(main())

"""Says why automatic baselines are not measured. Scripts of release 0.6.0 may still call it.

python -m benchmarks.hde.baselines [--data DIR] [--json]
"""

import argparse
import json
import sys
from typing import Final

NOTE: Final = "nodes train a baseline only on request"


def main() -> None:
    """Report no rows."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--data", help="has no effect")
    parser.add_argument("--json", action="store_true")
    as_json = parser.parse_args().json
    text = json.dumps({"rows": [], "note": NOTE}) if as_json else f"not measured: {NOTE}"
    sys.stdout.write(text + "\n")


if __name__ == "__main__":
    main()

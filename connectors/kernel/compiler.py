"""In a clone, `python -m connectors.kernel.compiler` compiles every kernel in place."""

import sys

from schemas.kernels import CompilerError, compile_source, sources

if __name__ == "__main__":
    try:
        for source in sources():
            compile_source(source, source.parent)
    except CompilerError as failure:
        sys.exit(str(failure))

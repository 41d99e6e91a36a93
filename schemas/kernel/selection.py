"""The kernel for events that this process runs."""

from typing import TYPE_CHECKING

from schemas.kernel import reference
from schemas.kernels import select

if TYPE_CHECKING:
    kernel = reference  # both have its signatures
else:
    kernel = select(reference)

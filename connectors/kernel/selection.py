"""The kernel for record batches that this process runs."""

from typing import TYPE_CHECKING, Final

from connectors.kernel import reference
from schemas.kernels import KernelName as KernelName  # noqa: PLC0414
from schemas.kernels import load as load  # noqa: PLC0414
from schemas.kernels import select

if TYPE_CHECKING:
    kernel = reference  # both have its signatures
else:
    kernel = select(reference)

KERNEL_NAME: Final = KernelName.PYTHON if kernel is reference else KernelName.COMPILED

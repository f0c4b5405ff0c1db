"""Rewrites the quantities of a stored status for a table. Text that is not a quantity is shown as it is."""

from sandberth.core.quantity import QuantityError, bytes_text, cores_text, cpu_millicores, whole_bytes


def readable_cpu(quantity: str) -> str:
    """Return a CPU quantity in cores: "1.5" for "1500m"."""
    try:
        return cores_text(cpu_millicores(quantity))
    except QuantityError:
        return quantity


def readable_memory(quantity: str) -> str:
    """Return a memory quantity in the largest unit that fits: "488.28Mi" for "500000Ki"."""
    try:
        return bytes_text(whole_bytes(quantity))
    except QuantityError:
        return quantity

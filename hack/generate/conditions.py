"""Generates the documentation's list of reasons why placement can reject a node."""

from sandberth.core.nodes.constraints import Rejection


def reasons() -> str:
    return ", ".join(f"`{each}`" for each in Rejection) + "."

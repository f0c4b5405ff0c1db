"""Shorthands that build a Request and run Best-of-K on it."""

from random import Random

from sandberth.core.placement import bestofk
from sandberth.core.placement.request import Offer, Request


def choose(fleet, requirements, **fields):
    return bestofk.choose(Request(fleet, requirements, **fields))


def choose_among(fleet, node_names, requirements, *, usable, **fields):
    return choose(fleet, requirements, offer=Offer(node_names, usable), **fields)


def place(fleet, attempt_id, requirements, **fields):
    request = Request(fleet, requirements, **fields)
    choice = bestofk.choose(request)
    if choice.chosen is not None:
        bestofk.reserve(request, attempt_id, choice.chosen.node)
    return choice


def evaluate_all(fleet, requirements, **fields):
    return bestofk.rank_all(Request(fleet, requirements, rng=Random(0), **fields))

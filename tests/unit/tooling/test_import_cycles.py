"""Import cycles through `TYPE_CHECKING`, which the import contracts do not see."""

from graphlib import TopologicalSorter

import grimp


def test_no_modules_import_each_other_even_for_types() -> None:
    graph = grimp.build_graph("sandberth", cache_dir=None)
    modules = graph.modules - {"sandberth"}  # it holds the version and re-exports the client for type checkers

    TopologicalSorter({module: graph.find_modules_directly_imported_by(module) for module in modules}).prepare()

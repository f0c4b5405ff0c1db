"""Tools for trying and measuring Sandberth: local clusters, the demo, benchmarks and the simulator."""

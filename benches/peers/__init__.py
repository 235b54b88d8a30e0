"""The systems that the benchmarks compare, each on the three hosts of a rack. `system.py` has their base."""

"""Benchmarks. Run them with bench/run."""

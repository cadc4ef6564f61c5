"""Shared harness for integration tests. Runs real brokers, coordinators and workers as processes or containers."""

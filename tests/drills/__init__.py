"""Failure drills. Each drill injects faults into a real cluster under load and accounts for every event."""

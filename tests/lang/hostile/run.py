#!/usr/bin/env python3
"""Runs random programs on hostile messages, and reports crashes, unreadable state and inconsistent results.

By default, it runs the fixed seeds and checks that their programs use the whole language. See README.md.
"""
import argparse
import collections
import concurrent.futures
import itertools
import os
import pathlib
import shlex
import sys
import time

import trial
import vocabulary

ROOT = pathlib.Path(__file__).resolve().parents[3]
FIXED_SEEDS = range(20)
SLOW_SHARE_MAX = 0.1  # More slow programs among the fixed seeds indicate an endless loop.
SEEDS_SHOWN = 10
QUEUED_SEEDS_PER_JOB = 4  # Other jobs continue while one runs a slow program.


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("perun", type=os.path.abspath)
    parser.add_argument("--seed", type=int, help="the first seed, instead of the fixed seeds")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--count", type=int, help="the number of seeds (default: 1)")
    length.add_argument("--duration", type=float, help="start further seeds for this number of seconds")
    parser.add_argument("--jobs", type=int, default=1, help="the number of seeds that run in parallel")
    parser.add_argument("--reference", type=os.path.abspath, help="another build, which must give the same outputs")
    parser.add_argument("--out", type=pathlib.Path, default=ROOT / "build/hostile", help="the folder for failures")
    options = parser.parse_args()
    if options.seed is None and (options.count or options.duration):
        parser.error("--count and --duration require --seed")
    return options


def select_seeds(options):
    if options.seed is None:
        return FIXED_SEEDS
    if options.duration is None:
        return range(options.seed, options.seed + (options.count or 1))
    end = time.monotonic() + options.duration
    return itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(options.seed))


def run_seeds(options):
    """Yields each seed with its result, in the order of the seeds."""
    with concurrent.futures.ProcessPoolExecutor(options.jobs) as pool:
        started = ((seed, pool.submit(trial.run_seed, options, seed)) for seed in select_seeds(options))
        queue = collections.deque(itertools.islice(started, options.jobs * QUEUED_SEEDS_PER_JOB))
        while queue:
            seed, future = queue.popleft()
            yield seed, future.result()
            queue.extend(itertools.islice(started, 1))


def repeat_command(options, seed):
    reference = ["--reference", options.reference] if options.reference else []
    return shlex.join([sys.argv[0], options.perun, "--seed", str(seed), *reference])


def main():
    options = parse_options()
    counts, terms, groups = collections.Counter(), set(), collections.defaultdict(list)
    for seed, result in run_seeds(options):
        counts.update(result.counts, seeds=1)
        terms |= result.terms
        for fault, command in result.failures:
            if fault not in groups or options.duration is None:
                print(f"FAIL {repeat_command(options, seed)}: {fault}\n    {command}", flush=True)
            groups[fault].append(seed)
    for fault, seeds in groups.items():
        print(f"{len(seeds)} times: {fault} (seeds {', '.join(map(str, sorted(set(seeds))[:SEEDS_SHOWN]))})")
    missing = sorted(vocabulary.language_terms() - terms) if options.seed is None else []
    for term in missing:
        print(f"FAIL no program that compiles uses the {term}: add it to the generator, or raise its weight")
    print(
        "{seeds} seeds; programs: {generated} generated, {compiled} compiled, {slow} slow, {failed} failed; "
        "{events} events, {outputs} outputs".format_map(counts)
    )
    is_hanging = options.seed is None and counts["slow"] > SLOW_SHARE_MAX * counts["generated"]
    if is_hanging:
        print(f"FAIL too many programs are slow: look for an endless loop with the files in {options.out}")
    failed = counts["failed"] + len(missing) + is_hanging
    print(f"{counts['passed']} passed, {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main())

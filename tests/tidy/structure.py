"""Checks the structure of the worker: call cycles, thread ownership and independence from MQTT."""
import re

CYCLE_FILES_MAX = 3
CORE = ("worker/host/", "worker/runtime/", "worker/replication/")
ACYCLIC = (*CORE, "worker/connector/", "worker/connectors/")
MQTT_TERMS = re.compile(r"mqtt|qos|packet[_ ]id|pub(?:ack|rec|rel|comp)|suback|connack|paho|\$share", re.I)
# A function or constant with external linkage.
DEFINITION = re.compile(r"^(?!static|extern|typedef)\w[^\n;(){}=]*?\b(\w+)(?:\([^;{}]*\)\s*\n\{|(?:\[\w*\])? =)", re.M)


def references(codes):
    """Maps each file to the files whose definitions it names. Taking a function's address counts as a call."""
    owners = {name: path for path, code in codes.items() for name in DEFINITION.findall(code)}
    return {
        path: {owners[name] for name in re.findall(r"(?<![\w.])(?<!->)(?<!struct )\w+", code) if name in owners}
        for path, code in codes.items()
    }


def cycles(graph):
    """Returns the strongly connected components."""
    reachable = {}
    for start in graph:
        seen, frontier = set(), {start}
        while frontier:
            seen |= frontier
            frontier = {callee for path in frontier for callee in graph[path]} - seen
        reachable[start] = seen
    return {tuple(sorted(other for other in reachable[path] if path in reachable[other])) for path in graph}


def check(texts, strip_comments, find):
    paths = [path for path in texts if path.startswith(ACYCLIC) and path.endswith(".c")]
    for cycle in cycles(references({path: strip_comments(texts[path]) for path in paths})):
        if len(cycle) > CYCLE_FILES_MAX:
            find(cycle[0], 1, f"call cycle across more than {CYCLE_FILES_MAX} files: {', '.join(cycle)}")
    for path in texts:
        if not path.startswith(CORE):
            continue
        for number, line in enumerate(texts[path].split("\n"), 1):
            if match := MQTT_TERMS.search(line):
                find(path, number, f'"{match.group()}" is specific to MQTT; use the interfaces in worker/connector')
            if '"worker/runtime/runtime.h"' in line and not re.fullmatch(r"worker/runtime/\w+\.c", path):
                find(path, number, "only the C files of worker/runtime may access the data thread's structs")

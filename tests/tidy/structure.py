"""Checks call cycles, the layers inside components, and the worker's independence from MQTT."""
import re

CYCLE_FILES_MAX = 3
CONTROL = "coordinator/control/"
CORE = ("worker/host/", "worker/runtime/", "worker/replication/", "worker/buffer/")
ACYCLIC = (*CORE, "worker/connectors/")
# Each of these is one state machine in several files, which may therefore call each other freely.
CYCLIC = ("worker/host/", "worker/runtime/")
ANY = None
# The subfolders that each subfolder of a component may include and call. "" is the top level of the component.
SUBFOLDERS = {
    "common/vpl": {
        "program": [],
        "syntax": ["program"],
        "check": ["syntax", "program"],
        "emit": ["syntax", "program"],
        "": ANY,
    },
    "common/engine": {
        "value": [],
        "store": ["value"],
        "vm": ["store", "value"],
        "aggregates": ["", "vm", "store", "value"],
        "time": ANY,
        "operators": ANY,
        "diagnose": ANY,
        "": ANY,
    },
    "coordinator/api": {
        "compile": [],
        "views": [""],
        "worker_calls": ["", "compile", "views"],
        "routes": ANY,
        "": ANY,
    },
    "coordinator/control": {"state": [], "apply": ["state"], "plan": ["state"]},
}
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


def check_subfolders(component, calls, texts, find):
    def subfolder(path):
        return path.removeprefix(component + "/").rpartition("/")[0]

    rules = SUBFOLDERS[component]
    for path in filter(lambda path: path.startswith(component + "/"), texts):
        own = subfolder(path)
        if own not in rules:
            find(path, 1, f"move this file to a subfolder of {component}: {', '.join(filter(None, rules))}")
        elif rules[own] is not ANY:
            for used in sorted(calls.get(path, set()) | set(re.findall(f'#include "({component}/.+)"', texts[path]))):
                if subfolder(used) not in (own, *rules[own]):
                    find(path, 1, f"{component}/{own} must not use {used}")


def check(texts, strip_comments, find):
    def graph_of(folders):
        paths = [path for path in texts if path.startswith(folders) and path.endswith(".c")]
        return references({path: strip_comments(texts[path]) for path in paths})

    for component in SUBFOLDERS:
        check_subfolders(component, graph_of(component + "/"), texts, find)
    for cycle in cycles(graph_of(ACYCLIC)) | cycles(graph_of(CONTROL)):
        is_allowed = any(all(path.startswith(folder) for path in cycle) for folder in CYCLIC)
        if len(cycle) > CYCLE_FILES_MAX and not is_allowed:
            find(cycle[0], 1, f"call cycle across more than {CYCLE_FILES_MAX} files: {', '.join(cycle)}")
    for path in texts:
        if not path.startswith(CORE):
            continue
        for number, line in enumerate(texts[path].split("\n"), 1):
            if match := MQTT_TERMS.search(line):
                find(
                    path, number, f'"{match.group()}" is specific to MQTT; use the interfaces in worker/connectors/api'
                )

"""Checks call cycles, the layers of the control state machine, and the worker's independence from MQTT."""
import fnmatch
import pathlib
import re

CYCLE_FILES_MAX = 3
CONTROL = "coordinator/control/"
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


def check_control_layers(graph, find):
    """A file may call only its own layer and the state layer."""
    readme = (pathlib.Path(__file__).resolve().parents[2] / CONTROL / "README.md").read_text()
    layers = {
        path: layer.lower()
        for layer, table in re.findall(r"^### (\w+)\n\n((?:\|.*\n)+)", readme, re.M)
        for pattern in re.findall(r"`([\w*]+\.c)`", table)
        for path in fnmatch.filter(graph, CONTROL + pattern)
    }
    for path, callees in graph.items():
        if path not in layers:
            find(path, 1, f"add this file to a layer in {CONTROL}README.md")
            continue
        for callee in sorted(callees & layers.keys()):
            if layers[callee] not in (layers[path], "state"):
                find(path, 1, f"the {layers[path]} layer must not call {callee} in the {layers[callee]} layer")


def check(texts, strip_comments, find):
    def graph_of(folders):
        paths = [path for path in texts if path.startswith(folders) and path.endswith(".c")]
        return references({path: strip_comments(texts[path]) for path in paths})

    control = graph_of(CONTROL)
    check_control_layers(control, find)
    for cycle in cycles(graph_of(ACYCLIC)) | cycles(control):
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

"""Encodes Protobuf and Sparkplug B payloads with Google's compiler and Python library."""
import functools
import pathlib
import subprocess

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, struct_pb2, timestamp_pb2, wrappers_pb2


@functools.cache
def descriptor_set():
    """Returns the descriptor set of the files in proto/. Python supplies the well-known types that they import."""
    known = descriptor_pb2.FileDescriptorSet()
    for module in (struct_pb2, timestamp_pb2, wrappers_pb2):
        module.DESCRIPTOR.CopyToProto(known.file.add())
    options = ["-I.", "--descriptor_set_in=/dev/stdin", "--include_imports", "--descriptor_set_out=/dev/stdout"]
    return subprocess.check_output(
        ["protoc", *options, "plant.proto", "sparkplug.proto"],
        input=known.SerializeToString(),
        cwd=pathlib.Path(__file__).parent / "proto",
    )


@functools.cache
def message_type(name):
    pool = descriptor_pool.DescriptorPool()
    files = descriptor_pb2.FileDescriptorSet.FromString(descriptor_set()).file
    for file in files:
        pool.Add(file)
    return message_factory.MessageFactory(pool).GetMessages([file.name for file in files])[name]


def protobuf(name, /, **fields):
    return message_type(name)(**fields).SerializeToString()


def sparkplug(path, *metrics, **fields):
    """Returns the topic and payload of a message in the group `g`. `path` has the form DDATA/node/device."""
    return f"spBv1.0/g/{path}", protobuf("edge.Payload", metrics=metrics, **fields)

"""Decodes stored values, independently of the code under test."""

import json
from collections import defaultdict
from dataclasses import dataclass, field

# Field numbers of Kubernetes' ObjectMeta.
UID, GENERATION, DELETION_TIMESTAMP, GRACE_PERIOD, OWNERS = 5, 7, 9, 10, 13


@dataclass(frozen=True)
class Value:
    # The value without the marks that a Kubernetes deletion sets.
    content: object = field(repr=False)
    lease: int
    uid: str = ""
    owner: str = ""
    is_terminating: bool = False
    is_encrypted: bool = False


def decode(data: bytes, lease: int) -> Value:
    if data.startswith(b"k8s\0"):
        return decode_protobuf(data[4:], lease)
    if data.startswith(b"{"):
        return decode_json(data, lease)
    return Value(data, lease, is_encrypted=data.startswith(b"k8s:enc:"))


def decode_json(data: bytes, lease: int) -> Value:
    content = json.loads(data)
    metadata = content["metadata"]
    is_terminating = "deletionTimestamp" in metadata
    for mark in ("generation", "deletionTimestamp", "deletionGracePeriodSeconds"):
        metadata.pop(mark, None)

    owner = next((reference["uid"] for reference in metadata.get("ownerReferences", [])), "")
    return Value(content, lease, uid=metadata["uid"], owner=owner, is_terminating=is_terminating)


def decode_protobuf(data: bytes, lease: int) -> Value:
    envelope = fields(data)
    body = fields(envelope[2][0])
    metadata = fields(body.pop(1)[0])
    is_terminating = DELETION_TIMESTAMP in metadata
    for mark in (GENERATION, DELETION_TIMESTAMP, GRACE_PERIOD):
        metadata.pop(mark, None)

    # A Namespace's status describes only its deletion.
    if fields(envelope[1][0])[2] == [b"Namespace"]:
        is_terminating |= fields(body.pop(3)[0])[1] != [b"Active"]

    owner = next((fields(reference)[4][0].decode() for reference in metadata[OWNERS]), "")
    return Value((metadata, body), lease, uid=metadata[UID][0].decode(), owner=owner, is_terminating=is_terminating)


def fields(message: bytes) -> dict[int, list[bytes]]:
    """Splits a protobuf message that has only varints and length-delimited fields."""
    found = defaultdict(list)
    while message:
        tag, message = varint(message)
        number, message = varint(message)
        assert tag & 7 in (0, 2)
        if tag & 7 == 0:
            found[tag >> 3].append(b"%d" % number)
        else:
            found[tag >> 3].append(message[:number])
            message = message[number:]
    return found


def varint(data: bytes) -> tuple[int, bytes]:
    length = next(index for index, byte in enumerate(data) if byte < 0x80) + 1
    return sum((byte & 0x7F) << 7 * index for index, byte in enumerate(data[:length])), data[length:]

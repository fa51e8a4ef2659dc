"""Manages a volume with the client that openapi-python-client has generated. The arguments are the URL and a token."""

import sys

from pstorage_client import AuthenticatedClient
from pstorage_client.api.attachments import attach_volume, detach_volume
from pstorage_client.api.operations import get_operation
from pstorage_client.api.snapshots import delete_snapshot, roll_back, take_snapshot
from pstorage_client.api.volumes import create_volume, delete_volume, get_volume, list_volumes
from pstorage_client.models import Access, Attach, NewSnapshot, NewVolume, OperationState

NAME = "generated"

with AuthenticatedClient(sys.argv[1], token=sys.argv[2], raise_on_unexpected_status=True) as client:
    new = NewVolume(name=NAME, size=1 << 30, access=Access.EXCLUSIVE)
    for status in (201, 200):
        response = create_volume.sync_detailed(client=client, body=new, idempotency_key="first")
        assert (response.status_code, response.parsed.size) == (status, 1 << 30), response
    assert NAME in [volume.name for volume in list_volumes.sync(client=client, limit=10000).items]
    assert take_snapshot.sync(NAME, client=client, body=NewSnapshot(name="empty")).name == "empty"

    assert attach_volume.sync(NAME, client=client, body=Attach(owner="host1")).owner == "host1"
    assert get_volume.sync(NAME, client=client).attachment.owner == "host1"
    assert delete_volume.sync(NAME, client=client, with_snapshots=True).error.kind == "in-use"
    assert detach_volume.sync(NAME, client=client).owner is None

    operation = roll_back.sync(NAME, "empty", client=client)
    assert get_operation.sync(operation.id, client=client, wait=60).state == OperationState.SUCCEEDED
    assert delete_snapshot.sync_detailed(NAME, "empty", client=client).status_code == 204
    assert delete_volume.sync_detailed(NAME, client=client).status_code == 204
    assert get_volume.sync(NAME, client=client).error.kind == "not-found"

"""Tests packages and uploaded JARs against a real cluster."""

import os

import pytest
from support.cluster import HELLO, LIMIT, hello, unique, until
from support.servers import forward, serving

import metastore
from metastore import RunSpec, packages


@pytest.fixture
def tree(tmp_path):
    root = tmp_path / "tree"
    (root / "empty/nested").mkdir(parents=True)
    (root / "bin").mkdir()
    (root / "bin/tool").write_text(unique())
    (root / "bin/tool").chmod(0o755)
    (root / "nothing").touch()
    (root / "dätä\u00a0 1").write_bytes(data := os.urandom(300_000))
    (root / "copy").write_bytes(data)
    return root


def test_a_package_equals_that_of_metactl_and_is_removed(client, cluster, tree, monkeypatch):
    monkeypatch.setattr(packages, "_CHUNK_BYTES", 100_000)
    name = unique()
    created = client.packages.create(name, "1.0.0+a", tree)
    assert (created.status, created.files, len(created.nodes)) == ("READY", 4, 2)
    assert client.packages.create(name, "1.0.0+a", tree).op == created.op
    cluster.metactl("icp", "create", f"{name}:2.0.0", tree)
    assert [package.digest for package in client.packages.list(name)] == [created.digest] * 2
    assert name in {package.name for package in client.packages.list()}
    assert client.packages.check(name, "1.0.0+a", repair=True).clean
    run = client.runs.wait(client.runs.submit(hello(packages=[name])), timeout=LIMIT)
    assert run.details.packages == [f"{name}:2.0.0"]
    with pytest.raises(metastore.ConflictError) as exists:
        client.packages.create(name, "1.0.0+a", HELLO)
    assert exists.value.code == "EXISTS"
    client.packages.remove(name, "1.0.0+a", wait=True, timeout=LIMIT)
    with pytest.raises(metastore.NotFoundError):
        client.packages.get(name, "1.0.0+a")


def test_a_file_that_changes_during_the_upload_rolls_the_create_back(connect, client, cluster, tree):
    def respond(request):
        (tree / "bin/tool").write_text(unique())
        return forward(request, cluster)

    name = unique()
    with serving(respond) as (url, _), pytest.raises(metastore.InvalidRequestError) as changed:
        connect(url).packages.create(name, "1.0.0", tree)
    assert changed.value.code == "HASH"
    until(lambda: name not in {package.name for package in client.packages.list()}, limit=50)


@pytest.mark.parametrize(("has_batches", "expected"), [(True, 2), (False, 1 + 20)])
def test_small_files_share_a_request_if_the_server_has_the_route(
    connect, cluster, tmp_path, monkeypatch, has_batches, expected
):
    monkeypatch.setattr(packages, "_BATCH_FILES", 10)
    for number in range(20):
        (tmp_path / str(number)).write_text(unique())
    uploads = []

    def respond(request):
        if "/files" in request.path:
            uploads.append(request.path)
        if "/files?" in request.path and not has_batches:
            request.path = request.path.replace("/files?", "/unknown?")
        return forward(request, cluster)

    with serving(respond) as (url, _):
        assert connect(url).packages.create(unique(), "1.0.0", tmp_path).files == 20
    assert len(uploads) == expected


def test_what_a_package_cannot_have_is_rejected(client, tree):
    with pytest.raises(metastore.InvalidRequestError):
        client.packages.create(unique(), "1.0.0", tree / "empty/nested")
    with pytest.raises(metastore.InvalidRequestError, match="name"):
        client.packages.create("a b", "1.0.0", tree)
    (tree / "empty" / os.fsdecode(b"\xff")).touch()
    with pytest.raises(metastore.InvalidRequestError, match="UTF-8"):
        client.packages.create(unique(), "1.0.0", tree / "empty")
    (tree / "bin/link").symlink_to(HELLO)
    with pytest.raises(metastore.InvalidRequestError, match="link"):
        client.packages.create(unique(), "1.0.0", tree / "bin")


def test_an_uploaded_jar_runs_until_it_is_deleted(client):
    spec = RunSpec(jar_id=client.packages.upload_jar(HELLO), args=[0])
    assert client.runs.wait(client.runs.submit(spec), timeout=LIMIT).has_succeeded
    client.packages.delete_jar(spec.jar_id)
    with pytest.raises(metastore.NotFoundError):
        client.runs.submit(spec)

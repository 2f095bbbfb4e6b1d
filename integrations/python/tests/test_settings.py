"""Tests how addresses and credentials are found. Nothing here connects."""

import pytest

from metastore import Client, SettingsError
from metastore.settings import resolve


@pytest.fixture
def default_context(tmp_path):
    """A default context that is a link, with its token beside the link's target."""
    (tmp_path / "config/metastore").mkdir(parents=True)
    (tmp_path / "token").write_text("sesame\n")
    (tmp_path / "real.toml").write_text('endpoints = ["r1"]\ndispatchers = ["d1", "d2"]\ntoken-file = "token"\n')
    (tmp_path / "config/metastore/context.toml").symlink_to(tmp_path / "real.toml")


@pytest.mark.parametrize(
    ("given", "credentials", "urls"),
    [
        ("D1, d2:1/flink/", {}, ("http://d1:8081", "http://d2:1/flink")),
        (["d1", "https://[::1]"], {}, ("https://d1:8081", "https://[::1]")),
        ("d1,http://d2", {"ca_file": "ca"}, ("https://d1:8081", "http://d2")),
        ("d1,localhost", {"token": "t"}, ("https://d1:8081", "http://localhost:8081")),
    ],
)
def test_addresses_become_urls(given, credentials, urls):
    assert resolve(given, None, credentials).urls() == urls


@pytest.mark.parametrize(
    ("given", "credentials", "message"),
    [
        (None, {}, "no dispatcher"),
        ("", {}, "no dispatcher"),
        ("ftp://d1", {}, "invalid"),
        ("d1:x", {}, "invalid"),
        ("d1 d2", {}, "invalid"),
        ("https://u:sesame@d1", {}, "user name"),
        ("http://d1", {"token": "sesame"}, "only over TLS"),
        ("https://d1", {"token": "sesame\r\nX: y"}, "one word"),
        ("https://d1", {"token": ""}, "one word"),
        ("https://d1", {"token_file": "sesame"}, "cannot read the token file"),
        ("https://d1", {"ca_file": "missing.crt"}, "missing.crt"),
        ("https://d1", {"ca": "not PEM"}, "cannot load the CA"),
        ("https://d1", {"cert_file": "a.crt"}, "go together"),
    ],
)
def test_bad_settings_are_rejected_without_quoting_a_secret(given, credentials, message):
    with pytest.raises(SettingsError, match=message) as raised:
        Client(given, **credentials)
    assert "sesame" not in str(raised.value)


@pytest.mark.parametrize(
    "text", ["", "token = sesame", 'tokn = "sesame"', "dispatchers = [1]", "token = 1", 'token = "a"\ntoken-file = "b"']
)
def test_a_bad_context_is_rejected(tmp_path, text):
    (tmp_path / "context.toml").write_text(text)
    with pytest.raises(SettingsError, match="context") as raised:
        Client(context=tmp_path / "context.toml")
    assert "sesame" not in str(raised.value)


@pytest.mark.usefixtures("default_context")
def test_the_default_context_serves_only_its_own_cluster(monkeypatch):
    assert resolve(None, None, {}).bearer() == "sesame"
    assert resolve(None, None, {"token": "mine"}).bearer() == "mine"
    assert resolve("d1", None, {}).bearer() is None
    monkeypatch.setenv("METACTL_DISPATCHER", "d2")
    assert (resolve(None, None, {}).dispatchers, resolve(None, None, {}).bearer()) == (("d2",), "sesame")
    monkeypatch.setenv("METACTL_DISPATCHER", "d2,other")
    assert resolve(None, None, {}).bearer() is None
    monkeypatch.setenv("METACTL_DISPATCHER", "d2")
    monkeypatch.setenv("METACTL_CONTEXT", "")
    assert resolve(None, None, {}).bearer() is None


@pytest.mark.usefixtures("default_context")
def test_variables_override_a_context_but_not_arguments(monkeypatch, tmp_path):
    monkeypatch.setenv("METACTL_TOKEN", "variable")
    assert resolve(None, None, {}).bearer() == "variable"
    assert "variable" not in repr(resolve(None, None, {}))
    assert resolve(None, tmp_path / "real.toml", {}).bearer() == "sesame"
    monkeypatch.setenv("METACTL_ENDPOINTS", "another-cluster")
    with pytest.raises(SettingsError, match="METACTL_DISPATCHER"):
        Client()


def test_the_session_of_a_login_applies_only_to_its_dispatchers(tmp_path):
    sessions = tmp_path / "config/metastore/sessions"
    sessions.mkdir(parents=True)
    for name in ("https%3A%2F%2Fd1%3A8081", "https%3A%2F%2Fd2%2Fmeta"):
        (sessions / name).write_text("sesame")
    assert resolve("https://D1:8081/,https://d2:443/meta", None, {}).bearer() == "sesame"
    assert resolve("https://d1:8081,https://d3", None, {}).bearer() is None
    assert resolve("https://d1:8081", None, {"token": "own"}).bearer() == "own"
    assert resolve("https://d1:8081", None, {"cert_file": "a", "key_file": "b"}).bearer() is None


def test_the_team_comes_from_the_argument_or_the_context(tmp_path):
    (context := tmp_path / "context.toml").write_text('dispatchers = ["d1"]\nteam = "pay"\n')
    for credentials, header in [({}, "pay"), ({"team": "search"}, "search"), ({"team": ""}, None)]:
        assert (resolve(None, context, credentials).team or None) == header
    with pytest.raises(SettingsError, match="invalid team"):
        Client("d1", team="a\r\nX: y")

import kopf

from sandberth.control.cache import kopfrunner
from sandberth.control.settings import Settings


def test_kopf_lists_before_it_watches_even_if_its_default_changes(monkeypatch):
    future_defaults = kopf.OperatorSettings()
    future_defaults.watching.initial_streaming = True
    monkeypatch.setattr(kopf, "OperatorSettings", lambda: future_defaults)

    assert kopfrunner.settings_for(Settings()).watching.initial_streaming is False

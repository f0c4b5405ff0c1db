"""Runs commands in a Sandbox, over the API server's exec."""

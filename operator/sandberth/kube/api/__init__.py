"""Talks to the API server: credentials, requests, watches and retries."""

"""The Kubernetes API: names, slim models, client, informer and Pod building."""

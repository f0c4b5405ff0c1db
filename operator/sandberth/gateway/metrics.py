"""The gateway's metrics. None has a label, because host names come from hostile code."""

from prometheus_client import Counter, Gauge

CONNECTIONS = Gauge("sandberth_gateway_connections", "Open connections from Sandboxes.")
WAITING = Gauge("sandberth_gateway_waiting_connections", "Connections that wait for memory of this replica.")
RESERVED_BYTES = Gauge("sandberth_gateway_reserved_bytes", "Memory that is reserved for connections being served.")
OPERATOR_CONNECTED = Gauge("sandberth_gateway_operator_connected", "1 while the leading operator feeds this replica.")
RELAYED_BYTES = Counter("sandberth_gateway_relayed_bytes", "Bytes relayed in either direction.")
REFUSALS = Counter("sandberth_gateway_refusals", "Lookups, connections and requests that were refused.")
UPSTREAM_FAILURES = Counter("sandberth_gateway_upstream_failures", "Connections to allowed hosts that failed.")

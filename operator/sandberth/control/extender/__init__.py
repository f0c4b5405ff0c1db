"""`sandberth scores`: the scheduler extender that places any Pod by load. It never writes to the cluster."""

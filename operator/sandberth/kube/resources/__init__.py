"""Models of the resources that Sandberth reads and writes."""

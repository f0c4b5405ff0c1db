"""The commands for trying and measuring: `cluster`, `demo`, `bench` and `simulate`."""

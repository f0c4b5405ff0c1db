"""The simulator, which runs the operator's placement code in virtual time with the same result on any machine."""

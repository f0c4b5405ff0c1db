"""Options, errors and output that several families of commands share."""

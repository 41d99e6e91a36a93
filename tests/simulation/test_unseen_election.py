"""An election that loses state while no node runs, in a log that then grows again."""

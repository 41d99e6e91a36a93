"""The positions and offset maps in `dwcp.mirror`, and the transactions that move them."""

"""`dwcp mirror doctor`: examines a flow and its existing copies. It only reads."""

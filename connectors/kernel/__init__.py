"""What is done for every byte or record of a batch: in C, and the same in Python."""

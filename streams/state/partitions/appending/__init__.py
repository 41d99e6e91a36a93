"""What an owner appends: amendments, converted and rerouted changes, marks, and replicas."""

"""The parts of shared tables that use Kafka, a registry or a clock."""

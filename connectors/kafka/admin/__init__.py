"""Administration of topics, consumer groups, ACLs and quotas."""

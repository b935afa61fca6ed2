"""`cargo xtask endurance`: checks that nodes' resources stay bounded under a long mixed workload."""

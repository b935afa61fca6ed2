"""Real and fake Redis and Valkey servers, and comparisons with them."""

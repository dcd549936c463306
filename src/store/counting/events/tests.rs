//! Event ids in one shard.

"""Runs seeded programs against Nuthatch and a peer, and compares replies, pushed messages and the final data."""

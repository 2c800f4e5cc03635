"""Checks that bring a Broker of their own: drains, transfers, backups, object stores."""

"""Redis and memcached clients on a standalone node, and differential tests against both servers."""

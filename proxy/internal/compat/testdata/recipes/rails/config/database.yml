production:
  adapter: sqlite3
  database: "<%= ENV.fetch('LEASENODE_DATABASE', ':memory:') %>"

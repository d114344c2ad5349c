import os

from alembic import context

import tenants

path = context.config.attributes.get("database") or os.environ["LEASENODE_DATABASE"]
with tenants.engine(path).begin() as connection:
    context.configure(connection=connection, render_as_batch=True)
    context.run_migrations()

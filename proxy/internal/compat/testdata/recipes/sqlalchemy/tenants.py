import threading

from alembic import command
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import URL, NullPool, create_engine

# Alembic's context is global, so a process can migrate only one tenant at a time.
migrating = threading.Lock()


def engine(path):
    # NullPool closes a connection when you release it.
    url = URL.create("sqlite", database=path)
    return create_engine(url, poolclass=NullPool, connect_args={"timeout": 30})


def migrate(path):
    config = Config("alembic.ini", attributes={"database": path})
    with migrating:
        known = {script.revision for script in ScriptDirectory.from_config(config).walk_revisions()}
        with engine(path).connect() as connection:
            applied = MigrationContext.configure(connection).get_current_heads()
        # An unknown revision is that of a newer release, and would make Alembic fail.
        if known.issuperset(applied):
            command.upgrade(config, "head")

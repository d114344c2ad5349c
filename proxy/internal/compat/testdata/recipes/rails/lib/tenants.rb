class Tenants
  # Migrations use global state, so a process migrates only one tenant at a time.
  MIGRATING = Mutex.new

  def initialize(app)
    @app = app
  end

  def call(env)
    return callback(env) if env["PATH_INFO"] == "/leasenode"

    path = env["HTTP_LEASENODE_DATABASE"]
    path ? with_database(path) { @app.call(env) } : @app.call(env)
  end

  private

  def callback(env)
    if env["HTTP_LEASENODE_EVENT"] == "start"
      return [404, {}, []] unless Customers.include?(env["HTTP_LEASENODE_KEY"])

      with_database(env["HTTP_LEASENODE_DATABASE"]) do
        MIGRATING.synchronize { ActiveRecord::Base.connection.migration_context.migrate }
      end
    end
    [204, {}, []]
  end

  def with_database(path)
    base = ActiveRecord::Base
    shared = base.connection_handler
    # Only this thread gets the new handler. Without it, establish_connection affects all threads.
    base.connection_handler = ActiveRecord::ConnectionAdapters::ConnectionHandler.new
    base.establish_connection(adapter: "sqlite3", database: path, reaping_frequency: 0)
    # The "timeout" option would block all threads, including the one that has the lock.
    base.connection.raw_connection.busy_handler { |attempts| sleep(0.01) && attempts < 3000 }
    yield
  ensure
    # Not base.remove_connection, which clears a name that all threads share.
    base.connection_handler.remove_connection_pool(base.name)
    base.connection_handler = shared
  end
end

require "logger"
require "rails"
require "active_record/railtie"
require "action_controller/railtie"
require_relative "../lib/customers"
require_relative "../lib/tenants"

module Notes
  class Application < Rails::Application
    config.load_defaults 6.1
    config.root = File.expand_path("..", __dir__)
    config.api_only = true
    config.cache_classes = true
    config.eager_load = true
    config.logger = Logger.new($stderr)
    config.log_level = :warn
    config.secret_key_base = SecureRandom.hex(64) # nothing is signed
    config.active_record.dump_schema_after_migration = false

    config.middleware.insert_after ActionDispatch::Executor, Tenants
  end
end

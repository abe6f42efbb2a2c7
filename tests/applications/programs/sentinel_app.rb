# The connections of Sidekiq, which ask the nodes as Sentinels.
require "sidekiq"
require_relative "harness"

Sidekiq.logger.level = Logger::ERROR
Sidekiq.configure_client { |config| config.redis = {url: "redis://mymaster", sentinels: SENTINELS, role: :master} }

serve(
  write: ->(name) { Sidekiq.redis { |redis| redis.rpush("written", name) } },
  count: -> { Redis.new(url: "redis://mymaster", sentinels: SENTINELS, role: :slave).llen("written") }
)

# redis-client, which Sidekiq uses from version 7 on, and which asks the nodes as Sentinels.
require "redis_client"
require_relative "harness"

master, replica = %i[master replica].map do |role|
  RedisClient.sentinel(name: "mymaster", sentinels: SENTINELS, role: role, reconnect_attempts: 1).new_client
end

serve(write: ->(name) { master.call("RPUSH", "written", name) }, count: -> { replica.call("LLEN", "written") })

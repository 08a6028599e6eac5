# Jobs for Sidekiq, which reads REDIS_URL.
require "sidekiq"

Redis.silence_deprecations = true
Sidekiq.redis = { network_timeout: 60 }
Sidekiq.options[:poll_interval_average] = 0.2

class Note
  include Sidekiq::Worker

  def perform(word)
    Sidekiq.redis { |redis| redis.rpush("notes", word) }
  end
end

class Failing
  include Sidekiq::Worker
  sidekiq_options retry: 1
  sidekiq_retry_in { 3600 }

  def perform
    raise "on purpose"
  end
end

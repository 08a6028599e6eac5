# Gives jobs to a running Sidekiq, and follows them through its API. Prints "done" if all is right.
require_relative "sidekiq_jobs"
require "sidekiq/api"
require "timeout"

def eventually
  Timeout.timeout(60) { sleep 0.05 until yield }
end

Note.perform_async("at once")
Note.perform_in(0.5, "later")
Note.perform_bulk([["one"], ["two"]])
Failing.perform_async

eventually { Sidekiq::RetrySet.new.size == 1 }
Sidekiq::RetrySet.new.first.add_to_queue
eventually { Sidekiq::DeadSet.new.map { |job| job["error_message"] } == ["on purpose"] }
eventually { Sidekiq.redis { |redis| redis.lrange("notes", 0, -1) }.sort == ["at once", "later", "one", "two"] }
eventually { Sidekiq::ProcessSet.new.map { |process| process["concurrency"] } == [2] }
stats = Sidekiq::Stats.new
raise stats.inspect unless [stats.enqueued, stats.scheduled_size, stats.retry_size, stats.dead_size] == [0, 0, 0, 1]
puts "done"

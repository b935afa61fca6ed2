# A Sidekiq application. Run as a script, it submits jobs; the workers append their results to the list "results".

require "sidekiq"

# The default first poll for scheduled jobs comes after ten seconds.
(Sidekiq.respond_to?(:default_configuration) ? Sidekiq.default_configuration : Sidekiq.options)[:poll_interval_average] = 0.1

class SquareJob
  include Sidekiq::Worker
  sidekiq_options retry: 0

  def perform(number)
    raise ArgumentError, "negative number" if number.negative?

    Sidekiq.redis { |redis| redis.rpush("results", number * number) }
  end
end

if $PROGRAM_NAME == __FILE__
  (-1...20).each { |number| SquareJob.perform_async(number) }
  # The scheduler moves this job to its queue with a Lua script.
  SquareJob.perform_in(0.2, 20)
end

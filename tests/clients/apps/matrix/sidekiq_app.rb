# Sidekiq: an even unit is a job, and an odd one a scheduled job. Run as a script, this is the producer.
# See matrix/running.py for the environment and the journal.

require "json"
require "sidekiq"

# So many that no node of a partitioned cluster stores them all.
QUEUES = (0...24).map { |number| "queue-#{number}" }

def record(event, **fields)
  File.write(ENV["JOURNAL"], "#{JSON.generate(event: event, by: ENV["PROGRAM"], **fields)}\n", mode: "a")
end

class Job
  include Sidekiq::Worker

  def perform(unit)
    record("seen", unit: unit, outcome: "job")
  end
end

ENV["REDIS_URL"] = ENV["REDIS_URLS"]

Sidekiq.configure_server do |config|
  options = config.respond_to?(:options) ? config.options : config
  # The default first poll for scheduled jobs comes after ten seconds.
  options[:poll_interval_average] = 0.2
  config.respond_to?(:queues=) ? config.queues = QUEUES : options[:queues] = QUEUES
  config.on(:startup) { record("ready") }
end

if $PROGRAM_NAME == __FILE__
  record("ready")
  $stdin.each_line do |line|
    unit = Integer(line)
    job = Job.set(queue: QUEUES[unit % QUEUES.size])
    unit.even? ? job.perform_async(unit) : job.perform_in(0.2, unit)
    record("accepted", unit: unit, outcomes: ["job"])
  rescue StandardError => e
    record("failed", unit: unit, error: e.inspect)
  end
end

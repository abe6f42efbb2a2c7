# Sidekiq: the jobs of a worker, or a producer that answers as harness.py does.
require "json"
require "sidekiq"
require "sidekiq/api"

# By default the first look at delayed jobs comes after ten seconds.
Sidekiq.configure_server do |config|
  (config.respond_to?(:[]=) ? config : config.options)[:poll_interval_average] = 0.2
end

class Job
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(name)
    fails = name == "flaky" && !File.read("events").include?("failed flaky")
    sleep 0.02
    File.write("events", "#{fails ? "failed" : "done"} #{name}\n", mode: "a")
    raise "the first try fails on purpose" if fails
  end
end

class EmptyJob
  include Sidekiq::Worker

  def perform = File.write("events", "done empty\n", mode: "a")
end

module Producer
  def self.enqueue(name) = Job.perform_async(name)
  def self.enqueue_delayed(name) = Job.set(queue: "urgent").perform_in(1, name)
  def self.enqueue_flaky(name) = Job.perform_async(name)
  def self.enqueue_empty(count) = count.times { EmptyJob.perform_async }
  def self.workers = Sidekiq::ProcessSet.new.to_a.size
end

if $PROGRAM_NAME == __FILE__
  Sidekiq.logger.level = Logger::ERROR
  $stdout.sync = true
  $stdin.each_line do |line|
    puts JSON.generate(value: Producer.public_send(*JSON.parse(line)))
  rescue => error
    puts JSON.generate(error: error.inspect)
  end
end

# frozen_string_literal: true

# Sidekiq: scheduled jobs, retries, the dead set and a crashed worker.

require 'sidekiq'
require 'sidekiq/api'
require 'timeout'

# Records the time of each attempt, and fails the first few.
class RecordingJob
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(name, failures = 0)
    attempt = Sidekiq.redis { |redis| redis.rpush("attempts:#{name}", Time.now.to_f) }
    raise 'planned failure' if attempt <= failures
  end
end

# Kills its worker.
class CrashingJob
  include Sidekiq::Worker

  def perform
    Process.kill(:KILL, Process.pid)
  end
end

def attempts(name)
  Sidekiq.redis { |redis| redis.lrange("attempts:#{name}", 0, -1) }.map(&:to_f)
end

def wait_until(what)
  Timeout.timeout(120, nil, "timed out: #{what}") { sleep 0.2 until yield }
end

def with_worker
  worker = Process.detach(spawn('sidekiq', '--require', File.expand_path(__FILE__)))
  yield worker
ensure
  Process.kill(:TERM, worker.pid) if worker&.alive?
  worker&.join
end

return if Sidekiq.server?

# Open-source Sidekiq loses the jobs that a killed worker is running, on any server.
# Its queued and scheduled jobs, and those that await a retry, must survive.
due = Time.now.to_f + 20
RecordingJob.perform_at(due, 'delayed')
RecordingJob.perform_async('flaky', 1)
RecordingJob.set(retry: 0).perform_async('dead', 1)
with_worker do |worker|
  wait_until('a job awaits its retry') { Sidekiq::RetrySet.new.any? }
  wait_until('a job is dead') { Sidekiq::DeadSet.new.any? }
  wait_until('the worker has registered') { Sidekiq::ProcessSet.new.any? }
  CrashingJob.perform_async
  wait_until('the worker has crashed') { !worker.alive? }
end

Sidekiq::Client.push_bulk('class' => RecordingJob, 'args' => [['queued']] * 50)
with_worker do
  { 'queued' => 50, 'flaky' => 2, 'delayed' => 1, 'dead' => 1 }.each do |name, count|
    wait_until("#{name} ran #{count} times") { attempts(name).size == count }
  end
end
raise 'the delayed job ran early' if attempts('delayed').first < due

stats = Sidekiq::Stats.new
sizes = [stats.enqueued, stats.scheduled_size, stats.retry_size, stats.dead_size]
raise "jobs are left: #{stats.inspect}" unless sizes == [0, 0, 0, 1]

# frozen_string_literal: true

# Works through Sentinel with Ruby's client, and prints a line per success.
require 'redis'

$stdout.sync = true
sentinels = ENV.fetch('SENTINELS').split.map { |port| { host: '127.0.0.1', port: port.to_i } }
client = Redis.new(url: 'redis://mymaster', sentinels: sentinels)
loop do
  sleep 0.05
  puts client.incr('ruby')
rescue Redis::BaseError => e
  warn e.message
end

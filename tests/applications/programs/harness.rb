# What connects a program with the test that has started it, as harness.py does.
require "json"

SENTINELS = ENV["SENTINELS"].split(",").map { |port| {host: "127.0.0.1", port: port.to_i} }

def serve(**functions)
  $stdout.sync = true
  $stdin.each_line do |line|
    name, *arguments = JSON.parse(line)
    puts JSON.generate(value: functions.fetch(name.to_sym).call(*arguments))
  rescue => error
    puts JSON.generate(error: error.inspect)
  end
end

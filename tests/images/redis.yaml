# A user's Redis. The check changes the image, and also runs it with `appendonly no`.
services:
  redis:
    image: redis:7
    command: redis-server --appendonly yes
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["data:/data"]
    mem_limit: 512m
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 5s

volumes:
  data:

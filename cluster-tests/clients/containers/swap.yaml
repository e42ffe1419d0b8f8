# An application on Redis. The test changes the image, as the README does.
services:
  redis:
    image: nuthatch-test:redis
    command: redis-server --requirepass secret ${FLAGS}
    volumes: ["data:/data"]
    healthcheck:
      test: [CMD-SHELL, "redis-cli -a secret ping | grep PONG"]
      interval: 1s
      retries: 100
  # Prints each number that the server has acknowledged.
  app:
    image: nuthatch-test:redis
    init: true
    environment:
      REDISCLI_AUTH: secret
    command: sh -c 'while sleep 0.05; do redis-cli -h redis incr orders 2>/dev/null | grep -x "[0-9]*[0-9]"; done'
    depends_on:
      redis:
        condition: service_healthy

volumes:
  data:

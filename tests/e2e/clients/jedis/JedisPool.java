// A stand-in for the pool of Jedis, for one thread.
package redis.clients.jedis;

import java.io.IOException;
import java.net.URI;
import java.util.ArrayDeque;
import redis.clients.jedis.exceptions.JedisConnectionException;

public class JedisPool {
    final ArrayDeque<Jedis> idle = new ArrayDeque<>();
    private final URI uri;
    private final int timeoutMs;

    public JedisPool(URI uri, int timeoutMs) {
        this.uri = uri;
        this.timeoutMs = timeoutMs;
    }

    public Jedis getResource() {
        try {
            return idle.isEmpty() ? new Jedis(this, uri, timeoutMs) : idle.pop();
        } catch (IOException error) {
            throw new JedisConnectionException(error);
        }
    }

    public void close() {
        idle.clear();
    }
}

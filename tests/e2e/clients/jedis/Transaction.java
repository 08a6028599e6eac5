// A stand-in for the commands of Jedis between MULTI and EXEC.
package redis.clients.jedis;

import java.util.List;

public record Transaction(Jedis jedis) {
    public void decr(String key) {
        jedis.send("DECR", key);
    }

    public void setex(String key, long seconds, String value) {
        jedis.send("SETEX", key, Long.toString(seconds), value);
    }

    /** Returns null if a watched key has changed. */
    public List<?> exec() {
        return (List<?>) jedis.send("EXEC");
    }
}

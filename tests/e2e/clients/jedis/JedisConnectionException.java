// A stand-in for what Jedis throws after a time-out or a broken connection.
package redis.clients.jedis.exceptions;

public class JedisConnectionException extends JedisException {
    public JedisConnectionException(Throwable cause) {
        super(cause.toString());
    }
}

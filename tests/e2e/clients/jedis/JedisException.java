// A stand-in for the errors of Jedis. The message is that of the server.
package redis.clients.jedis.exceptions;

public class JedisException extends RuntimeException {
    public JedisException(String message) {
        super(message);
    }
}

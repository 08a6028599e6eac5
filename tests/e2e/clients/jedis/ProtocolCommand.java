// A stand-in for the name of a command in Jedis.
package redis.clients.jedis.commands;

public interface ProtocolCommand {
    byte[] getRaw();
}
